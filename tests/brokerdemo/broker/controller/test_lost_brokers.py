"""Tests for the time at which a new controller starts the reassignment delay of a lost broker."""

import pytest
import trio

from brokerdemo.broker import znodes
from brokerdemo.broker.controller.lost_brokers import LostBrokers
from tests.brokerdemo.broker.conftest import Cluster

LOSS = znodes.lost_broker_path(3)
REGISTRATION = znodes.worker_path(1)
LATER_REGISTRATION = znodes.worker_path(2)


@pytest.mark.parametrize(
    ("created", "counts_from"),
    [([REGISTRATION, LOSS, LATER_REGISTRATION], LOSS), ([LOSS, REGISTRATION, LATER_REGISTRATION], REGISTRATION)],
    ids=["after a failover", "after a restart of the cluster"],
)
async def test_the_delay_runs_only_while_one_of_the_live_brokers_does(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, created: list[str], counts_from: str
) -> None:
    zk, created_ms = cluster.zk, {}
    for path in [*created, znodes.MASTER_EPOCH]:
        await zk.create(path, makepath=True)
        created_ms[path] = (await zk.get(path))[1].ctime_ms
        while (await zk.set("/", b"")).mtime_ms == created_ms[path]:  # until the server's clock has advanced
            pass
    with monkeypatch.context() as patch:
        patch.setattr(trio, "current_time", lambda: 0.0)
        lost = LostBrokers(zk, version=0)
    assert await lost.since_ms() == {3: created_ms[counts_from] - created_ms[znodes.MASTER_EPOCH]}
