"""What the chart and the page say about the three moments of a recovery, and about its causes, on invented events."""

from typing import Any

import pytest

from brokerdemo.dashboard.recording import Recording
from brokerdemo.observe import waterfall
from brokerdemo.observe.fault_chart import chart_of
from brokerdemo.observe.joint_report import joint_report
from brokerdemo.observe.metrics import of_fault, of_moments
from brokerdemo.observe.moments import REPLICATED, SERVING, WRITABLE
from brokerdemo.observe.recovery_stages import faults_in

MS = 1_000_000
T0 = {"topic": "t", "partition": 0}
REJECTING = {
    "partitions": ["t/0"], "effect": "rejecting", "why": "", "until": "replicas move", "waits_for": [1], "in_ms": 8_000,
}  # fmt: skip


class Log:
    """An event log. By default it begins with the kill of broker 1, which leads t/0 while broker 3 is controller."""

    def __init__(self, **fault: Any) -> None:
        self.events: list[dict[str, Any]] = []
        self.add(-1, "leader_started", 1, broker=1, leader_epoch=0, **T0)
        self.inject(**fault)

    def add(self, ms: float, event: str, speaker: int | None = None, **fields: Any) -> None:
        source = "supervisor" if speaker is None else f"broker {speaker}"
        self.events.append({"event": event, "t_ns": ms * MS, "seq": len(self.events) + 1, "source": source, **fields})

    def inject(self, fault: str = "f1", target: int = 1, **fields: Any) -> None:
        usual = {"kind": "kill", "signal": "KILL", "led": {"t/0": 0}, "controller": {"id": 3, "epoch": 1}}
        fields = {**usual, "session_timeout_ms": 1500, "checks_partitions": True, **fields}
        self.add(0, "fault_injected", fault=fault, target=target, broker=target, **fields)

    def elect(self, ms: float, leader: int = 2, epoch: int = 1) -> None:
        self.add(ms, "assignment_written", 3, partitions=["t/0"], changes=[["t", 0, leader, epoch]])
        if leader < 0:
            self.add(ms, "partition_offline", 3, **T0)
        else:
            self.add(ms + 10, "leader_started", leader, broker=leader, leader_epoch=epoch, **T0)

    def lose(self, ms: float, cause: str = "certificate") -> None:
        self.add(ms, "broker_lost", 3, broker=1, by=cause)

    def check(self, ms: float, *outages: dict[str, Any], replicated: bool = False) -> None:
        times = {"writable_ns": ms * MS, "replicated_ns": ms * MS, "after_seq": len(self.events)}
        self.add(ms, "partitions_checked", outages=list(outages), replicated=replicated, **times)

    @property
    def report(self) -> Any:
        return joint_report([timeline.report() for timeline in faults_in(self.events).values()])

    @property
    def text(self) -> str:
        return "\n".join(waterfall.render(self.report, width=80))

    @property
    def captions(self) -> str:
        return "\n".join(f"{step['title']} {step['detail']}" for step in Recording(self.events).replay("f1")["steps"])


def failover(cause: str = "certificate", **fault: Any) -> Log:
    """Return a log in which the loss is detected after 10 ms, and a new leader serves after 30 ms."""
    log = Log(**fault)
    log.lose(10, cause)
    log.elect(20)
    return log


def test_new_leaders_that_reject_writes_are_no_recovery() -> None:
    log = failover()
    log.check(80, REJECTING)
    assert (
        chart_of(log.report).result
        == "new leaders after 30.0 ms; 1 partition rejects writes until replicas move, in 8 s"
    )
    assert Recording(log.events).values["fault f1"]["verdict"]["title"] == "Clients cannot write yet."
    assert "rejects writes" in of_moments(log.report)["writable_ms"]
    assert (log.report["recovered"], of_fault(log.report)["recovery_ms"]) == (True, 30)  # their released meanings

    log.check(8_100)
    log.check(9_000, replicated=True)
    chart = chart_of(log.report)
    assert chart.result == "recovered in 8100.0 ms"
    assert chart.moments == ((SERVING, "after 30.0 ms"), (WRITABLE, "after 8100.0 ms"), (REPLICATED, "after 9000.0 ms"))
    assert of_moments(log.report) == {"writable_ms": 8_100, "replicated_ms": 9_000}


def test_a_replica_can_fall_behind_without_an_outage() -> None:
    log = Log(kind="slow", signal=None, peers=[2], delay_ms=5)
    log.check(50, replicated=True)
    assert of_moments(log.report) == {"writable_ms": 0, "replicated_ms": 0}
    log.check(2_000)
    log.check(3_000, replicated=True)
    assert of_moments(log.report) == {"writable_ms": 0, "replicated_ms": 3_000}


@pytest.mark.parametrize(
    ("cause", "named"), [("unknown", "unknown"), ("session_timeout", "unknown"), ("bounced", "bounced")]
)
def test_a_session_timeout_is_not_blamed_before_it_can_have_run_out(cause: str, named: str) -> None:
    log = failover(cause)
    assert log.report["detected_by"] == named
    assert "session" not in log.text


@pytest.mark.parametrize(
    ("for_ms", "says"), [(3_000, "the fault lasts 3 s"), (60_000, "replicas move 10 s after the fault")]
)
def test_a_reassignment_is_announced_only_if_the_fault_lasts_that_long(for_ms: int, says: str) -> None:
    log = Log(kind="pause", signal="STOP", for_ms=for_ms)
    log.lose(10)
    log.add(10, "replica_moves_scheduled", 3, broker=1, reason="broker_lost", in_ms=10_000)
    log.elect(20)
    assert dict(chart_of(log.report).moments)[REPLICATED] == f"not yet; {says}"


def test_the_election_of_an_offline_partition_waits_for_a_broker() -> None:
    log = Log()
    log.lose(10)
    log.elect(20, leader=-1)
    assert "no replica can take over" in log.text
    log.elect(12_000, epoch=2)
    log.check(12_010)
    assert log.report["stages_ms"]["reassigned"] == 12_000
    assert [name for name, _share in chart_of(log.report).shares] == ["waiting for a broker"]
    assert len({line.index(" ms  ") for line in log.text.splitlines()[2:7] if " ms  " in line}) == 1


def paused_controller_that_succeeds_itself() -> Log:
    log = Log(kind="pause", signal="STOP", controller={"id": 1, "epoch": 1}, roles=["controller", "leader"])
    log.add(1_400, "registration_ended", broker=1, by="session_timeout")
    log.check(1_450, {**REJECTING, "effect": "offline", "until": "broker 1 returns", "in_ms": None})
    log.add(9_000, "fault_healed", fault="f1", target=1, broker=1)
    log.add(9_010, "broker_registered", broker=1)
    log.add(9_020, "controller_elected", 1, broker=1, controller_epoch=2)
    log.elect(9_030, leader=1)
    log.check(9_040, replicated=True)
    return log


def test_the_time_without_any_broker_is_not_counted_as_an_election() -> None:
    shares = dict(chart_of(paused_controller_that_succeeds_itself().report).shares)
    assert shares.keys() == {"detection", "waiting for a broker"}


def test_the_replay_continues_after_a_return_until_clients_can_write() -> None:
    captions = paused_controller_that_succeeds_itself().captions
    assert "Broker 1 leads t/0." in captions
    assert "It follows the current leaders" not in captions


def test_the_pause_of_a_broker_that_was_lost_before_is_not_waited_for() -> None:
    paused = {"kind": "pause", "signal": "STOP", "injected_with": ["f1", "f2"]}
    log = Log(**paused)
    log.inject("f2", 4, **paused, led={}, registered=False)
    log.lose(1_400, "session_timeout")
    log.elect(1_410)
    assert faults_in(log.events)["f2"].settled
    assert (log.report["recovered"], log.report["stages_ms"]["detected"]) == (True, 1_400)


def test_the_page_drops_the_znode_of_a_broker_that_has_shut_down() -> None:
    log = Log(signal="TERM")
    log.add(1, "broker_registered", broker=1)
    assert "znode /workers/1" in Recording(log.events).values
    log.add(5, "registration_ended", broker=1, by="goodbye")
    assert "znode /workers/1" not in Recording(log.events).values


def test_a_healed_cut_is_over_and_its_lines_fit() -> None:
    log = Log(kind="cut", signal=None, peers=[2], direction="both", conditions={"cpus": 2, "machine_load": 9.0})
    log.check(50, {**REJECTING, "until": "the network is healed", "in_ms": None})
    assert max(map(len, log.text.splitlines())) <= 80
    log.add(5_000, "fault_healed", fault="f1", kind="cut", target=1, broker=1)
    log.check(5_100, replicated=True)
    assert Recording(log.events).values["fault f1"]["verdict"]["title"] == "Clients could write again after 5.10 s."


def test_a_later_change_of_leader_has_a_caption() -> None:
    log = failover()
    log.elect(50, leader=4, epoch=2)
    assert "Now broker 4 leads t/0." in log.captions
