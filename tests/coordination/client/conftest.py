"""Fixtures for the client's tests, which run against our server, and with `-m peers` also against Apache ZooKeeper."""

import re
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any, Protocol
from uuid import uuid4

import pytest
import trustme

import coordination
from tests.coordination import apache_server, forked_server

SESSION_TIMEOUT_MS = 20_000

SERVERS = ["ours", pytest.param("apache", marks=pytest.mark.peers)]


class RunningServer(Protocol):
    """The server methods that the tests use. Both this project's server and Apache's provide them."""

    @property
    def connect(self) -> str: ...

    def kill(self) -> None: ...

    def restart(self) -> None: ...


def start(name: str, data_dir: Any) -> AbstractContextManager[RunningServer]:
    if name == "ours":
        return forked_server.serve(data_dir)
    return apache_server.serve(restartable=data_dir is not None)


@contextmanager
def secure_server(
    directory: Path, authority: trustme.CA, client_auth: str = "none"
) -> Iterator[forked_server.ForkedServer]:
    """Run this project's server with TLS and a certificate for 127.0.0.1."""
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(directory / "server.pem")
    authority.cert_pem.write_to_path(directory / "authority.pem")
    settings = directory / "zoo.cfg"
    settings.write_text(
        f"client.portUnification=true\nssl.clientAuth={client_auth}\n4lw.commands.whitelist=*\n"
        f"ssl.keyStore.location={directory}/server.pem\nssl.trustStore.location={directory}/authority.pem\n"
    )
    with forked_server.serve(options=["--config", str(settings)]) as running:
        yield running


@pytest.fixture(scope="session", params=SERVERS)
def shared(request: pytest.FixtureRequest, starts_processes: None) -> Iterator[RunningServer]:
    """A server shared by all tests that do not stop it."""
    with start(request.param, None) as running:
        yield running


@pytest.fixture(params=SERVERS)
def own(request: pytest.FixtureRequest, tmp_path: Any, starts_processes: None) -> Iterator[RunningServer]:
    """A server for one test, which may kill and restart it. Its data survives a restart."""
    with start(request.param, tmp_path / "data") as running:
        yield running


@pytest.fixture
async def zk(shared: RunningServer) -> AsyncIterator[coordination.Client]:
    async with coordination.connect(shared.connect, session_timeout_ms=SESSION_TIMEOUT_MS) as client:
        yield client


@pytest.fixture
async def other(shared: RunningServer) -> AsyncIterator[coordination.Client]:
    """A second client on the shared server, for observing the effects of the first."""
    async with coordination.connect(shared.connect, session_timeout_ms=SESSION_TIMEOUT_MS) as client:
        yield client


@pytest.fixture
async def root(zk: coordination.Client, request: pytest.FixtureRequest) -> str:
    """The path of a new znode that only this test uses."""
    name = re.sub(r"\W+", "-", request.node.name)
    return await zk.create(f"/{name}-{uuid4().hex[:8]}")
