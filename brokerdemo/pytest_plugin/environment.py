"""Shields the fixtures from a test suite's changes to its environment, and explains those that they cannot work with.

Suites change `$HOME`, freeze the clock, block sockets and patch the standard library.
"""

import os
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.common.errors import ClusterError
from brokerdemo.kafka.client import real_time  # noqa: F401 - it must see the clocks before a test replaces them


def _writable_home() -> Path | None:
    """Return the directory for the state of clusters, or None if it cannot be used: the suite may provide another."""
    try:
        home = state_dir.home()
    except ClusterError:
        return None
    return home if os.access(next(filter(os.path.exists, (home, *home.parents))), os.W_OK) else None


_HOME = "BROKERDEMO_HOME"
_VARIABLE_AT_LOAD = os.environ.get(_HOME)
_HOME_AT_LOAD = _writable_home()


@contextmanager
def stable_home() -> Iterator[None]:
    """Export the state directory's location from when the plugin was loaded, unless the suite sets BROKERDEMO_HOME.

    Inside the block, subprocesses find the clusters even if the suite has changed `$HOME` or its working directory.
    """
    with pytest.MonkeyPatch.context() as patch:
        if _HOME_AT_LOAD is not None and os.environ.get(_HOME) in (None, _VARIABLE_AT_LOAD):
            patch.setenv(_HOME, os.fspath(_HOME_AT_LOAD))
        yield


def monkey_patcher() -> str:
    """Return `gevent` or `eventlet` if that library has patched the modules that trio needs, or else ""."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if gevent is not None and any(map(gevent.is_module_patched, ("select", "threading"))):
        return "gevent"
    return "eventlet" if eventlet is not None and any(map(eventlet.is_monkey_patched, ("select", "thread"))) else ""


def require_trio() -> None:
    """Fail the test with advice if gevent or eventlet has patched the modules that trio needs."""
    if library := monkey_patcher():
        pytest.fail(
            f"the `brokers` fixture cannot run in a process that {library} has patched\n"
            "  try: brokerdemo run -- pytest; tests then read $KAFKA_BOOTSTRAP_SERVERS and call `brokerdemo kill`",
            pytrace=False,
        )


def require_sockets(*, unix: bool) -> None:
    """Fail the test with advice if pytest-socket blocks loopback connections or, with `unix`, Unix sockets."""
    if (plugin := sys.modules.get("pytest_socket")) is None:
        return
    try:
        with suppress(OSError), socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as client:
            client.connect(server.getsockname())
        if unix:
            with suppress(OSError), socket.socket(socket.AF_UNIX) as client:
                client.connect("")
    except plugin.SocketBlockedError, plugin.SocketConnectBlockedError, Warning:  # it warns before it raises
        raise pytest.fail.Exception(
            "pytest-socket blocks the connections to brokerdemo's local processes\n"
            "  try: pytest --allow-hosts=127.0.0.1 --allow-unix-socket, or mark the test with `enable_socket`",
            pytrace=False,
        ) from None
