"""Tests for faults that need a cluster with special options: a short session timeout, or an ensemble."""

from collections.abc import Iterator
from contextlib import suppress

import pytest

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.errors import ClusterError, Code
from tests.brokerdemo.cluster.conftest import Cluster, Up, check_stages, cluster_in, states

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster_in(tmp_path_factory.mktemp("home"), session_timeout_ms=600, certificates=False) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared: Cluster) -> Cluster:
    """Return a healthy cluster with a short session timeout and no death certificates."""
    while True:
        status = shared.call("status")
        if dead := [broker["id"] for broker in status["brokers"] if broker["pid"] is None]:
            shared.call("restart", targets=dead)
        elif all(broker["state"] == "live" and not broker["out_of_sync"] for broker in status["brokers"]):
            return shared
        else:
            shared.call("await", event={}, since=status["last_seq"])


def test_without_certificates_the_session_timeout_detects(cluster: Cluster) -> None:
    (fault,) = cluster.call("kill", targets="leader")["faults"]
    assert fault["detected_by"] == "session_timeout"
    # The last heartbeat may be up to a third of the timeout old when the broker is killed.
    assert fault["stages_ms"]["detected"] > 600 * 0.5
    check_stages(fault, 5_000)


def test_a_cut_is_not_blamed_on_the_shutdown_before_it(cluster: Cluster) -> None:
    controller = cluster.call("status")["controller"]["id"]  # no controller reports its own loss
    cluster.call("restart", targets=[controller])
    since = cluster.call("status")["last_seq"]
    cluster.call(verbs.fault("cut", targets=[controller], peers=["coordination"]))
    lost = cluster.call("await", event={"event": "broker_lost", "broker": controller}, since=since)["event"]
    cluster.call("heal")
    assert lost["by"] == "session_timeout"


def test_pause_is_detected_by_timeout_and_the_zombie_is_fenced(cluster: Cluster) -> None:
    (fault,) = cluster.call("pause", targets="controller", wait=True)["faults"]
    paused = fault["target"]
    assert fault["kind"] == "pause"
    assert fault["detected_by"] == "session_timeout"
    check_stages(fault, 5_000)
    assert states(cluster)[paused] == "paused"
    with pytest.raises(ClusterError, match="already paused"):
        cluster.call("pause", targets=paused)
    since = cluster.call("events")["last_seq"]
    resumed = cluster.call("resume", targets="all")
    assert resumed["resumed"] == [paused]
    assert resumed["fenced"][str(paused)]["registered_ms"] > 0
    fenced = cluster.call("await", event={"event": "broker_fenced", "broker": paused}, since=since, within_ms=5_000)
    assert fenced["event"]["broker"] == paused
    assert states(cluster)[paused] == "live"


def test_resume_of_a_paused_broker_with_a_pending_sigterm(cluster: Cluster) -> None:
    """A paused process handles SIGTERM only when it is resumed, so it exits instead of registering again."""
    (pause,) = cluster.call("pause", targets=2, wait=True)["faults"]
    cluster.call("kill", targets=2, signal="TERM", wait=False)
    resumed = cluster.call("resume", targets=2, within_ms=20_000)
    assert resumed == {"resumed": [2], "faults": [pause["fault"]], "fenced": {}}
    assert states(cluster)[2] == "dead"


@pytest.mark.long
def test_an_ensemble_survives_the_loss_of_a_member(up: Up) -> None:
    cluster = up(brokers=1, coordination=3, topics=(), session_timeout_ms=500)
    # A member with a full disk stays down until the fault is healed.
    since = cluster.call("events")["last_seq"]
    cluster.call(verbs.fault("disk", targets="coordination:2", kind="full"))
    with suppress(ClusterError):  # the supervisor may be connected to this server
        cluster.call("topics_create", name="t", partitions=1, rf=1)  # a write that its disk rejects
    for _ in range(2):  # it exits again after being restarted
        ended = cluster.call("await", event={"event": "process_exited", "process": "coordination:2"}, since=since)
        since = ended["event"]["seq"]
    assert cluster.call("status")["coordination"]["members"]["coordination:2"]["state"] == "dead"
    cluster.call("heal")
    cluster.call("await", event={"event": "coordination_following", "process": "coordination:2"}, since=since)
    before = cluster.call("status")["coordination"]["members"]
    (leader,) = (name for name, member in before.items() if member["role"] == "leader")
    (fault,) = cluster.call("kill", targets="coordination-leader")["faults"]
    assert fault["coordination_leader_before"] == {"process": leader, "epoch": before[leader]["epoch"]}
    new = fault["new_coordination_leader"]  # may be the old leader, if it restarted before the election ended
    assert new["epoch"] > before[leader]["epoch"]
    assert cluster.call("status")["coordination"]["members"][new["process"]]["role"] == "leader"
    if new["process"] != leader:
        cluster.call("await", event={"event": "coordination_following", "process": leader}, since=since)
    # A paused member may never return, so the others must take over its clients.
    (fault,) = cluster.call("pause", targets="coordination-follower", wait=True)["faults"]
    assert fault["recovered"]


def test_a_timeout_returns_the_partial_report(up: Up) -> None:
    cluster = up(brokers=2, session_timeout_ms=5_000, certificates=False)
    with pytest.raises(ClusterError) as caught:
        cluster.call("kill", targets="leader", within_ms=200)
    assert caught.value.code == Code.TIMED_OUT
    assert "DETECTED" in caught.value.why
    (fault,) = (caught.value.result or {})["faults"]
    assert fault["recovered"] is False
    assert states(cluster)[fault["target"]] == "suspect"  # dead, but its session has not expired yet
    found = cluster.call("status")
    led = {broker["id"]: broker["leads"] for broker in found["brokers"]}
    without_leader = [p["partition"] for p in found["topics"][0]["partitions"] if p["leader"] < 0]
    assert (led[fault["target"]], len(without_leader)) == (0, fault["degraded"]["offline"])
    assert without_leader


def test_a_write_that_stalls_on_a_slow_disk_delays_the_moment_when_clients_can_write(up: Up) -> None:
    cluster = up(brokers=1, topics=(), session_timeout_ms=20_000)
    cluster.call("load", rate_per_s=20)
    cluster.call(verbs.fault("disk", targets=1, kind="slow", delay_ms=1_500))
    stalled = cluster.call("await", event={"event": "writes_stalled"}, since="last-fault", within_ms=30_000)["event"]
    cluster.call("heal")
    check = {"event": "partitions_checked", "outages": []}
    cluster.call("await", event=check, since=stalled["seq"], within_ms=40_000)
    assert cluster.call("timeline")["moments"]["writable_ms"] > 1_000


@pytest.mark.long
@pytest.mark.parametrize(
    ("verb", "arguments", "awaited"),
    [
        ("slow", {"peers": "coordination", "delay_ms": 800}, "coordination"),
        pytest.param("disk", {"kind": "slow", "delay_ms": 2_000}, "disk", marks=pytest.mark.long),
    ],
)
def test_a_controller_that_stays_fenced_with_a_live_session_gives_way(up: Up, verb, arguments, awaited) -> None:
    cluster = up(session_timeout_ms=2_000)
    cluster.call("load", rate_per_s=20)
    cluster.call(verbs.fault(verb, targets="controller", **arguments))
    given_up = cluster.call("await", event={"event": "session_given_up"}, since="last-fault", within_ms=30_000)["event"]
    assert given_up["waiting_for"] == awaited
    elected = cluster.call("await", event={"event": "controller_elected"}, since="last-fault", within_ms=30_000)
    assert elected["event"]["broker"] != given_up["broker"]


def test_a_controller_whose_write_does_not_return_loses_its_session(up: Up) -> None:
    cluster = up(session_timeout_ms=1_000)
    cluster.call("load", rate_per_s=20)
    cluster.call(verbs.fault("disk", targets="controller", kind="slow", delay_ms=60_000))
    cluster.call("await", event={"event": "session_given_up"}, since="last-fault", within_ms=30_000)
    cluster.call("await", event={"event": "controller_elected"}, since="last-fault", within_ms=30_000)
    cluster.call("kill", targets=cluster.call("status")["faults"][0]["target"])


def test_a_controller_whose_link_to_an_ensemble_is_too_slow_to_reconnect_loses_its_session(up: Up) -> None:
    cluster = up(session_timeout_ms=1_500, coordination=3)
    cluster.call(verbs.fault("slow", targets="controller", peers="coordination", delay_ms=600))
    cluster.call("await", event={"event": "controller_elected"}, since="last-fault", within_ms=30_000)
