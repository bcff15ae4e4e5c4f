"""Apache ZooKeeper for the tests of clients, which run against it with `-m peers`."""

from contextlib import AbstractContextManager

import pytest

from coordination.testing import apache

NETTY = {"serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory"}


def serve(*, restartable: bool) -> AbstractContextManager[apache.Ensemble]:
    """Start a standalone server, or skip the test if Apache ZooKeeper is unavailable.

    A `restartable` server uses Netty. The default NIO server neither answers nor closes some connections that arrive
    while it starts (ZOOKEEPER-5051), and a client that waits for such a handshake loses its session.
    """
    if reason := apache.why_unavailable():
        pytest.skip(reason)
    # A short tick, because Apache ZooKeeper expires sessions on ticks.
    return apache.standalone(tick_time_ms=200, settings=NETTY if restartable else None)
