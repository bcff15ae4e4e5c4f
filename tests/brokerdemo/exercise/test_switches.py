"""Safety mechanisms that can be disabled for teaching: that is allowed on loopback only, and is always shown."""

import re
from types import SimpleNamespace

import pytest
from starlette.requests import Request

from brokerdemo.broker.core.controller.elections import next_state
from brokerdemo.broker.membership.registration import Fence
from brokerdemo.broker.znodes import NO_LEADER, PartitionState, ReplicaAssignment
from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.common.errors import ClusterError
from brokerdemo.dashboard.server import _Routes
from brokerdemo.observe.model.settings import Settings
from tests.brokerdemo.cluster.conftest import home, up  # noqa: F401 (fixtures)


@pytest.mark.parametrize(("unclean", "leader", "isr"), [(True, 2, (2,)), (False, NO_LEADER, (1,))])
def test_a_replica_out_of_sync_leads_only_if_that_is_allowed(unclean: bool, leader: int, isr: tuple[int, ...]) -> None:
    found = next_state(
        ReplicaAssignment((1, 2)),
        PartitionState(1, 5, (1,), 1, {1: 10}),
        {2: 20},
        controller_epoch=1,
        return_to_preferred=False,
        unclean=unclean,
    )
    assert found is not None
    assert (found.leader, found.isr, found.leader_epoch) == (leader, isr, 6)


@pytest.mark.parametrize(
    "address",
    [{"host": "0.0.0.0"}, {"coordination_host": "0.0.0.0"}, {"advertise": "example.com"}, {"connect": "zk1:2181"}],
)
def test_an_unsafe_cluster_is_for_this_host_only(address: dict[str, str]) -> None:
    assert UpOptions(unsafe="no-fence").unsafe
    with pytest.raises(ClusterError, match="loopback only"):
        UpOptions(unsafe="no-fence", **address)


def test_without_fencing_a_broker_does_not_notice_a_pause() -> None:
    for is_off in (True, False):
        clock = iter([0.0, 0.0, 100.0, 100.0])
        fence = Fence(lambda reason: None, is_off=is_off, now_s=lambda clock=clock: next(clock))
        fence.attach(SimpleNamespace(session_timeout_ms=1500, last_heard=lambda: 0.0, state=None))
        fence.check()
        assert fence.fenced != is_off


@pytest.mark.processes
def test_two_leaders_without_fencing_lose_records_only_with_acks_1(up, run_command) -> None:  # noqa: F811
    up(topics=(TopicSpec(name="demo", partitions=1, rf=3),), unsafe="no-fence", load_per_s=0)
    has_lost = {}
    for acks in ("1", "all"):
        ran = run_command("exercise", "two-leaders", "--acks", acks)
        counts = re.match(rf"acks={acks}: (\d+) of [1-9]\d* acknowledged", ran.stdout)
        assert counts, ran
        has_lost[acks] = int(counts[1]) > 0
    assert has_lost == {"1": True, "all": False}


def test_a_disabled_mechanism_is_reported_until_it_is_enabled_again() -> None:
    settings = Settings()
    znode = "/config/topics/orders"
    settings.note_start({"event": "cluster_starting", "unsafe": "no-fence"})
    settings.note_applied(
        {"event": "config_applied", "znode": znode, "changed": {"unclean.leader.election.enable": True}}
    )
    assert [("Leaders" in text, "topic orders" in text) for text in settings.warnings] == [(True, False), (False, True)]
    settings.note_applied(
        {"event": "config_applied", "znode": znode, "changed": {"unclean.leader.election.enable": None}}
    )
    settings.note_start({"event": "cluster_starting", "unsafe": ""})
    assert settings.warnings == []


@pytest.mark.parametrize(("address", "may_watch_only"), [("192.0.2.1", True), ("127.0.0.1", False)])
def test_remote_viewers_of_a_shared_dashboard_cannot_run_commands(address: str, may_watch_only: bool) -> None:
    headers = [(b"host", b"localhost:18080"), (b"x-brokerdemo-token", b"secret")]
    scope = {"type": "http", "scheme": "http", "path": "/commands", "query_string": b"", "headers": headers}
    scope["server"] = (address, 18080)
    rejection = _Routes(None, "secret")._rejection(Request(scope))  # type: ignore[arg-type]
    assert ("watching only" in rejection) == may_watch_only
