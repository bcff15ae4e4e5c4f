"""Every public member of the fixtures works in a plain test, before and after a service has ended."""

import inspect
import os
import signal
import sys

import pytest
from confluent_kafka import Producer

from brokerdemo.harness.service import Service

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s", topics={}, settings={"min.insync.replicas": "2"})

WAITS = """
import os, signal
signal.signal(signal.SIGUSR1, lambda *_: os._exit(3))
print("ready", flush=True)
signal.pause()
"""


def read_properties(fixture):
    """Return the value of each public attribute or property."""
    members = {name: getattr(fixture, name) for name in dir(fixture) if not name.startswith("_")}
    return {name: value for name, value in members.items() if not inspect.ismethod(value)}


@pytest.mark.parametrize("next_call", ["exit_code", "start", "stop", "kill"])
@pytest.mark.parametrize("ended_by", ["crash", "kill_client"])
def test_a_service_that_has_ended_by_itself(brokers, tmp_path, ended_by, next_call):
    (tmp_path / "shop.py").write_text(WAITS)
    service = brokers.service([sys.executable, tmp_path / "shop.py"])
    brokers.until(lambda: service.output, within="60s")
    running = read_properties(service)
    assert running == {"command": service.command, "pid": service.pid, "exit_code": None, "output": "ready\n"}
    if ended_by == "crash":
        os.kill(service.pid, signal.SIGUSR1)
    else:
        producer = Producer({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
        with brokers.on("Metadata").kill_client(service, delay="1ms") as fault:
            brokers.struck(fault, within="60s")
        assert read_properties(fault)["struck"] == 1
        del producer
    exit_code = 3 if ended_by == "crash" else -signal.SIGKILL
    if hasattr(os, "waitid"):
        os.waitid(os.P_PID, service.pid, os.WEXITED | os.WNOWAIT)
    if next_call == "start":
        service.start()
        brokers.until(lambda: service.output == "ready\n" * 2, within="60s")
        assert (service.exit_code, service.stop()) == (None, -signal.SIGTERM)
        return
    if next_call != "exit_code":
        getattr(service, next_call)()
    brokers.until(lambda: service.exit_code is not None, within="60s")
    assert read_properties(service) == running | {"exit_code": exit_code}


def test_no_method_of_a_service_is_left_out():
    methods = {name for name, _ in inspect.getmembers(Service, inspect.isfunction) if not name.startswith("_")}
    assert methods == {"start", "stop", "kill"}


def test_the_properties_of_the_fixtures_can_be_read(brokers, zookeeper):
    assert read_properties(brokers)["live"] == (1, 2, 3)
    brokers.kill("controller")
    brokers.until(lambda view: view.controller in view.live and len(view.live) == 2, within="60s")
    assert len(read_properties(brokers)["live"]) == 2
    assert read_properties(zookeeper.on("create").drop_reply())["seen"] == {}
    assert read_properties(zookeeper)["hosts"] == zookeeper.proxy_hosts
