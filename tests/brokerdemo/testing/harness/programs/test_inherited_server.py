"""A program under test never gets the ZooKeeper that the user's shell names, because other people may use it."""

import os
import subprocess
import sys

import pytest

SCRIPT = """
import os
from types import SimpleNamespace
from brokerdemo.testing.harness.programs.program import client_access

os.environ["COORDINATION_CONNECT"] = "set-by-the-test:2181"
settings, place = {"bootstrap.servers": "a:1"}, SimpleNamespace(name="default")
cluster = SimpleNamespace(secure_settings=settings, listeners={}, place=place, zookeeper="ours:2181")
cluster._lacks = lambda _need: False
_, given = client_access(cluster)
print(*map((os.environ | given).get, ["ZOOKEEPER_CONNECT", "COORDINATION_CONNECT"]))
"""


@pytest.mark.processes
def test_only_an_inherited_address_is_replaced():
    environment = os.environ | dict.fromkeys(["ZOOKEEPER_CONNECT", "COORDINATION_CONNECT"], "shared:2181")
    printed = subprocess.check_output([sys.executable, "-c", SCRIPT], env=environment, text=True)
    assert printed == "ours:2181 set-by-the-test:2181\n"
