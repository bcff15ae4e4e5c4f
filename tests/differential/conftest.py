"""Starts the two sides of the differential tests, with the same settings.

The coordination server is compared with Apache ZooKeeper, and with itself behind the proxy of the `zookeeper` fixture.
"""

import itertools
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from brokerdemo.testing.harness.zookeeper.fixture import ZooKeeper
from coordination.auth.acl import generate_digest
from coordination.testing import apache, server

from .lockstep import SESSION_TIMEOUT_MS, Pair, Side
from .programs import SUPER

PROPERTIES = {
    "zookeeper.extendedTypesEnabled": "true",
    "zookeeper.enforceQuota": "true",
    "zookeeper.DigestAuthenticationProvider.superDigest": generate_digest(SUPER),
    # Keep the servers from deleting containers in the background, which would use zxids at unpredictable times.
    "znode.container.checkIntervalMs": str(SESSION_TIMEOUT_MS),
}


@pytest.fixture(
    scope="session",
    params=[
        pytest.param("apache", marks=pytest.mark.peers),
        pytest.param("proxy", marks=pytest.mark.long),
        pytest.param("armed proxy", marks=pytest.mark.long),
    ],
)
def pair(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    if request.param == "apache" and (reason := apache.why_unavailable()):
        pytest.skip(reason)
    properties = tmp_path_factory.mktemp("pair") / "props"
    properties.write_text("".join(f"{key}={value}\n" for key, value in PROPERTIES.items()))
    options = ["--props", str(properties), "--max-session-timeout", str(SESSION_TIMEOUT_MS)]
    with ExitStack() as stack:
        ours = Side("ours", stack.enter_context(server.serve(options=options)).port)
        if request.param == "apache":
            jvm = [*apache.QUICK_JVM, *(f"-D{key}={value}" for key, value in PROPERTIES.items())]
            settings = {"maxSessionTimeout": str(SESSION_TIMEOUT_MS)}
            theirs = stack.enter_context(apache.standalone(settings=settings, jvm=jvm))
            other = Side("Apache ZooKeeper", theirs.members[0].port)
        else:
            behind = stack.enter_context(server.serve(options=options))
            zookeeper = stack.enter_context(ZooKeeper(behind.connect).behind_proxy())
            if request.param == "armed proxy":  # it then decodes every request, as it does for `explore`
                zookeeper.on("create", path="/never").drop_reply().__enter__()
            other = Side(request.param, int(zookeeper.hosts.rpartition(":")[2]))
        yield Pair((ours, other), itertools.count())
