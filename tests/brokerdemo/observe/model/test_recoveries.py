"""Tests for the stages of a recovery, mostly on event logs recorded from real clusters (in `golden/`).

Each log begins at its fault, and its times are shifted to start at 1 s.
"""

import json
import random
from typing import Any

import pytest

from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.failover import Phase
from brokerdemo.testing.harness.observation.view import Recovery
from brokerdemo.testing.harness.observation.waiting import drawn
from tests.brokerdemo.observe.catalogue import problems
from tests.brokerdemo.observe.recorded import GOLDEN, Followed, Log, checked, load


def report_of(events: list[dict[str, Any]], fault: str) -> Any:
    model = ClusterModel(events)
    return model.report(model.fault(fault))


# file, fault, target, detected_by, stages, moved partitions
FAULTS = [
    ("kill_controller", "f1", 1, "certificate", (11.338, 15.764, 30.257, 38.241), {"0": 2, "5": 3}),
    ("kill_worker", "f9", 1, "certificate", (14.004, 14.004, 24.544, 25.926), {"0": 2, "5": 3}),
    ("kill_controller_and_worker", "f3", 5, "certificate", (11.921, 17.387, 31.04, 32.608), {"3": 1}),
    ("kill_controller_and_worker", "f4", 4, "certificate", (10.973, 17.321, 30.974, 35.003), {"1": 1}),
    ("pause_controller", "f5", 5, "session_timeout", (1371.662, 1371.662, 1395.998, 1400.27), {"3": 1}),
    ("goodbye", "f7", 1, "goodbye", (12.957, 12.957, 18.576, 25.116), {"0": 2, "3": 2, "5": 3}),
    ("kill_coordination", "f6", "coordination", "exit", (16.522, None, None, 74.119), {}),
]


@pytest.mark.parametrize(("name", "fault", "target", "by", "stages", "moved"), FAULTS)
def test_stages_of_a_recorded_fault(
    name: str, fault: str, target: object, by: str, stages: tuple[float, ...], moved: dict[str, int]
) -> None:
    report = report_of(load(name), fault)
    assert report["schema"] == "brokerdemo.fault/1"
    assert report["target"] == target
    assert report["detected_by"] == by
    assert tuple(report["stages_ms"].values()) == (*stages, None)  # no prober ran
    assert report["recovered"] is True
    assert {str(m["partition"]): m["to"] for m in report["moved"]} == moved


@pytest.mark.parametrize(
    ("name", "fault", "values"),
    [
        ("kill_coordination", "f6", {"detect_ms": 16.522, "recovery_ms": 74.119}),
        ("pause_unnoticed", "f8", {}),
        ("kill_worker", "f9", {"detect_ms": 14.004, "elect_ms": 0, "recovery_ms": 25.926}),
    ],
)
def test_a_stage_that_did_not_happen_has_no_value(name: str, fault: str, values: dict[str, float]) -> None:
    metrics = Recovery.of(report_of(load(name), fault)).metrics()
    assert {
        metric: value for metric, value in metrics.items() if metric not in ("leader_election_ms", "serve_ms")
    } == values


@pytest.mark.parametrize("name", sorted({row[0] for row in FAULTS}))
def test_stages_are_in_chronological_order(name: str) -> None:
    for timeline in ClusterModel(load(name)).faults.values():
        times = [t for t in timeline.failover.stages if t is not None]
        assert times == sorted(times)


def deletion_reported_after(effects, injected, znode) -> Followed:
    reported_ns = max(event["t_ns"] for event in effects) + 1
    timeline = Followed({**injected, "kind": "delete", "signal": None, "znode": znode, "t_ns": reported_ns})
    for event in effects:
        timeline.feed(event)
    return timeline


def test_a_deletion_of_master_counts_from_the_vacancy_that_preceded_the_old_controllers_report() -> None:
    injected, *effects = load("kill_controller")
    next(event for event in effects if event["event"] == "controller_elected")["vacant_ms"] = 7.5
    report = deletion_reported_after(effects, injected, "/master").report()
    assert report["stages_ms"]["detected"] == 0
    assert report["stages_ms"]["serving"] == 7.5
    assert "writable after 7.5 ms" in " ".join(drawn(report))


def test_a_deletion_of_a_registration_counts_from_the_loss_that_preceded_the_brokers_report() -> None:
    injected, *effects = load("kill_worker")
    effects = [event for event in effects if event["source"] != "supervisor"]  # the broker's process did not exit
    report = deletion_reported_after(effects, injected, "/workers/1").report()
    assert tuple(report["stages_ms"].values()) == (0, 0, 10.539, 11.922, None)


def test_a_recovery_counts_although_no_event_shows_when_the_znode_was_deleted() -> None:
    injected, *effects = load("kill_controller")
    timeline = deletion_reported_after(effects, injected, "/master")
    assert timeline.recovered
    assert "times count from when that was seen" in " ".join(drawn(timeline.report()))


def test_order_of_arrival_does_not_matter() -> None:
    """The supervisor reads the brokers' channels in arbitrary order, so only `t_ns` may determine the stages."""
    events = load("kill_worker")
    expected = FAULTS[1][4]
    for seed in range(20):
        rest = events[1:]
        random.Random(seed).shuffle(rest)
        timeline = Followed(events[0])
        for event in rest:
            timeline.feed(event)
        serving = timeline.report()["stages_ms"]
        assert timeline.recovered
        # Events fed after the fault is settled are ignored, so only the last stage is exact.
        assert serving["serving"] == expected[3]


def test_controller_election_has_a_duration_without_a_certificate() -> None:
    injected, *events = load("pause_controller")
    elected = next(event for event in events if event["event"] == "controller_elected")
    elected["vacant_ms"] = 7.5
    timeline = Followed(injected)
    for event in events:
        timeline.feed(event)
    stages = timeline.report()["stages_ms"]
    assert stages["detected"] == 1364.162
    assert stages["controller"] == 1371.662


def test_a_pause_without_a_failover() -> None:
    report = report_of(load("pause_unnoticed"), "f8")
    assert report["recovered"] is True
    assert report["detected_by"] is None
    assert set(report["stages_ms"].values()) == {None}
    assert report["notes"] == ["no failover was seen"]


def test_a_broker_that_hands_over_is_replaced_before_it_leaves() -> None:
    injected, lost, *handed_over = load("goodbye")
    timeline = Followed(injected)
    for event in handed_over:
        timeline.feed(event)
    assert not timeline.recovered  # the broker is still running
    timeline.feed({**lost, "t_ns": injected["t_ns"] + 4_000_000_000})
    stages = timeline.report()["stages_ms"]
    assert stages["detected"] == 18.576
    assert stages["reassigned"] == 18.576
    assert stages["serving"] == 25.116


@pytest.mark.parametrize("still_led", [{}, {"t/1": 0}])
def test_a_partition_that_was_handed_over_just_before_a_kill_awaits_no_leader(still_led: dict[str, int]) -> None:
    fault = {"event": "fault_injected", "fault": "f1", "t_ns": 10**9, "target": 1, "broker": 1, "signal": "KILL"}
    timeline = Followed({**fault, "led": {"t/0": 0, **still_led}, "roles": ["leader"], "kind": "kill"})
    takeover = {"event": "leader_started", "topic": "t", "leader_epoch": 1, "isr": [1, 2]}
    for ms, broker, event in [
        (-5, 2, {**takeover, "partition": 0}),
        (10, 2, {"event": "broker_lost", "broker": 1, "controller_epoch": 1, "by": "certificate"}),
        (15, 2, {"event": "assignment_written", "partitions": ["t/0", "t/1"]}),
        (18, 2, {**takeover, "partition": 1}),
    ]:
        timeline.feed({"t_ns": 10**9 + ms * 10**6, "source": f"broker {broker}", "broker": broker, **event})
    report = timeline.report()
    assert (report["recovered"], report["led"]) == (True, [*still_led])
    assert report["stages_ms"]["serving"] == (18 if still_led else 15)


def stop_of_the_controller(**cause: Any) -> dict[str, Any]:
    """Return the report for a controller that hands over its partition at 5 ms and gets a successor at 330 ms."""
    fault = {"event": "fault_injected", "fault": "f1", "t_ns": 0, "target": 1, "broker": 1, "led": {"t/0": 0}}
    timeline = Followed({**fault, "roles": ["controller", "leader"], "controller": {"id": 1, "epoch": 1}, **cause})
    for ms, broker, event in [
        (5, 1, {"event": "assignment_written", "partitions": ["t/0"]}),
        (8, 2, {"event": "leader_started", "topic": "t", "partition": 0, "leader_epoch": 1}),
        (330, 3, {"event": "controller_elected", "controller_epoch": 2, "vacant_ms": 10}),
    ]:
        assert not timeline.settled
        timeline.feed({**event, "t_ns": ms * 1_000_000, "source": f"broker {broker}", "broker": broker})
    assert timeline.settled
    return timeline.report()


def test_a_planned_stop_of_the_controller_is_served_before_its_successor_is_elected() -> None:
    report = stop_of_the_controller(kind="kill", signal="TERM")
    assert list(report["stages_ms"].values()) == [5, 5, 5, 8, None]
    assert report["new_controller"] == {"id": 3, "epoch": 2}
    shown = " ".join(drawn(report))
    assert "broker 1 handed over first" in shown


@pytest.mark.parametrize("is_controller", [False, True])
def test_a_handover_keeps_its_time_if_the_new_leader_dies_and_the_partition_is_offline(is_controller: bool) -> None:
    log = Log()
    if is_controller:
        log.add(-100, "controller_elected", 1, controller_epoch=2)
    controller = log.model.state.controller
    log.inject(0, "kill", 1, signal="TERM")
    handover = {"controller_epoch": controller.epoch, "partitions": ["t/0"], "changes": [["t", 0, 2, 1]]}
    log.add(20, "assignment_written", controller.broker, **handover)
    if is_controller:
        log.add(30, "controller_elected", 4, controller_epoch=3)
    log.lose(40, 1, by="goodbye")
    assert log.report("f1")["stages_ms"]["detected"] == 20

    log.inject(50, "kill", 2)  # before it has begun to lead
    log.lose(60, 2)
    log.elect(70, -1, [2])
    log.start(600, 2)
    log.elect(700, 2, [2])
    assert list(log.report("f1")["stages_ms"].values()) == [20, 20, 700, 710, None]


def test_a_real_disk_failure_is_named() -> None:
    report = stop_of_the_controller(kind="exit", exit={"kind": "disk", "reason": "No space left on device"})
    shown = drawn(report)
    assert shown[0].startswith("disk failure -> broker 1")
    assert "broker 1 stops after a disk failure: No space left on device" in report["notes"]


def test_a_paused_member_of_an_ensemble_is_waited_for_until_the_others_serve_its_clients() -> None:
    paused = {"event": "fault_injected", "fault": "f1", "kind": "pause", "signal": "STOP", "target": "coordination:2"}
    timeline = Followed({**paused, "t_ns": 0})
    # the supervisor has reconnected, but perhaps not every broker
    timeline.feed({"event": "coordination_resumed", "t_ns": 1})
    assert not timeline.settled
    timeline.feed({"event": "coordination_taken_over", "t_ns": 2, "process": "coordination:2", "fault": "f1"})
    assert timeline.settled
    assert "the supervisor is connected to the coordination service again" in timeline.text(verbose=True)


def test_the_death_of_a_broker_that_was_lost_before_has_no_recovery_to_wait_for() -> None:
    injected, *rest = load("kill_worker")
    timeline = Followed({**injected, "registered": False, "led": {}})
    timeline.feed(next(event for event in rest if event["event"] == "process_exited"))
    assert timeline.settled
    assert timeline.report()["notes"] == ["no failover was seen"]


@pytest.mark.parametrize("is_reported_late", [False, True])
def test_a_slow_link_does_not_take_the_failover_of_a_broker_that_was_stopping(is_reported_late: bool) -> None:
    log = Log()
    if not is_reported_late:
        log.add(-5, "broker_stopping", 1)
    log.inject(0, "slow", 1, peers=["coordination"], delay_ms=20)
    if is_reported_late:
        log.add(-5, "broker_stopping", 1)
    log.elect(50, 2, [2, 3])
    log.lose(100, 1, by="goodbye")
    report = log.report()
    assert report["detected_by"] is None
    assert set(report["stages_ms"].values()) == {None}


def test_a_detection_keeps_its_time_when_a_fenced_controller_reports_the_loss_later() -> None:
    log = Log()
    log.add(-100, "broker_fenced", 4, reason="")
    log.inject(0, "kill", 1)
    log.add(40, "registration_ended", broker=1, by="certificate")
    assert log.report()["stages_ms"]["detected"] == 40
    log.add(9_000, "broker_unfenced", 4, zxid=1)
    assert log.report()["stages_ms"]["detected"] == 40
    log.lose(9_010, 1)
    log.elect(9_020, 2, [2, 3])
    stages = log.report()["stages_ms"]
    assert stages["detected"] == 40
    assert stages["serving"] == 9_030


def detection_and_election(log: Log) -> tuple[float | None, float | None]:
    stages = log.report("f1")["stages_ms"]
    return stages["detected"], stages["controller"]


def test_a_loss_that_only_the_next_controller_reports_has_waited_for_its_election() -> None:
    log = Log()
    log.inject(0, "kill", 1)
    log.add(10, "registration_ended", broker=1, by="certificate")
    log.add(15, "controller_resigned", 4, controller_epoch=1, reason="")
    log.add(300, "controller_elected", 2, controller_epoch=2)
    log.lose(310, 1)
    assert detection_and_election(log) == (10, 300)


def test_the_vacancy_of_master_dates_a_loss_of_which_the_return_is_the_only_other_sign() -> None:
    log = Log()
    log.inject(0, "kill", 1)
    log.add(5, "process_exited", process="broker 1", broker=1, pid=2, certainty="proven", expected=False)
    log.add(300, "controller_elected", 2, controller_epoch=2, vacant_ms=10)
    assert detection_and_election(log) == (None, None)  # the broker may still be registered
    log.start(400, 1)
    assert detection_and_election(log) == (290, 300)


@pytest.mark.parametrize(
    ("signal", "cause"), [("TERM", "goodbye"), ("KILL", "certificate"), ("KILL", "session_timeout")]
)
def test_a_recovery_waits_for_its_cause_if_the_exit_of_the_controller_is_reported_first(signal, cause):
    log = Log()
    log.inject(0, "kill", 4, signal=signal)
    log.add(1_030, "controller_elected", 2, controller_epoch=2, vacant_ms=10)
    log.add(1_035, "process_exited", process="broker 4", broker=4, pid=2, certainty="proven", expected=False)
    assert not log.model.fault("f1").recovered
    log.add(1_040, "registration_ended", broker=4, by=cause)
    assert log.model.fault("f1").recovered
    assert log.report()["detected_by"] == cause
    assert detection_and_election(log) == (1_020, 1_030)


def test_a_recovery_is_reported_if_the_registration_has_ended_while_the_supervisor_had_no_session() -> None:
    log = Log()
    log.inject(0, "kill", 4)
    log.add(5, "process_exited", process="broker 4", broker=4, pid=2, certainty="proven", expected=False)
    log.add(9_000, "coordination_suspended")
    log.add(13_000, "coordination_resumed")
    log.add(13_020, "controller_elected", 2, controller_epoch=2)
    assert log.model.fault("f1").recovered


def test_the_vacancy_of_master_dates_the_death_of_the_controller_however_late_other_signs_come() -> None:
    log = Log()
    log.inject(0, "kill", 4)
    log.add(5, "process_exited", process="broker 4", broker=4, pid=2, certainty="proven", expected=False)
    log.add(900, "registration_ended", broker=4, by="certificate")
    log.add(30, "controller_elected", 2, controller_epoch=2, vacant_ms=10)
    assert detection_and_election(log) == (20, 30)


def test_a_pause_that_has_ended_does_not_take_the_failover_of_the_next_pause() -> None:
    log = Log()
    log.inject(0, "pause", 1)
    log.heal(1_000, "f1")
    log.inject(1_100, "pause", 1)
    log.lose(2_500, 1, "session_timeout")
    assert log.report("f1")["detected_by"] is None
    assert log.report("f2")["detected_by"] == "session_timeout"


def test_a_cut_does_not_take_the_exit_of_a_coordination_server() -> None:
    log = Log()
    log.inject(0, "cut", "coordination", peers=[1, 2, 3, 4])
    log.add(500, "process_exited", process="coordination", pid=2, certainty="proven", expected=False)
    assert log.report("f1")["detected_by"] is None


def test_events_from_a_killed_broker_are_ignored() -> None:
    log = Log()
    log.inject(0, "kill", 1, 2)
    log.lose(10, 1)
    log.elect(20, 2, [2, 3])  # its `leader_started` was in flight
    assert not log.model.fault("f1").recovered
    log.lose(40, 2)
    log.elect(50, 3, [3])
    assert log.report("f1")["stages_ms"]["serving"] == 60


def test_events_from_a_restarted_broker_count() -> None:
    """A broker that is back before its session timed out may become the controller and the leader again."""
    events = load("kill_worker")
    t_ns = events[0]["t_ns"]
    timeline = Followed(events[0])
    itself = {"source": "broker 1", "broker": 1}
    timeline.feed({"event": "process_started", "broker": 1, "pid": 9, "t_ns": t_ns + 1_000_000, "source": "supervisor"})
    timeline.feed({"event": "broker_registered", "zxid": 9, "t_ns": t_ns + 1_500_000, **itself})
    timeline.feed({"event": "broker_lost", "by": "bounced", "t_ns": t_ns + 2_000_000, **itself})
    for number in (0, 5):
        again = {"event": "leader_started", "topic": "demo", "partition": number, "leader_epoch": 999, **itself}
        timeline.feed({**again, "t_ns": t_ns + 3_000_000})
    assert timeline.recovered
    assert timeline.report()["stages_ms"]["serving"] == 3.0


def without_leaders(events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the events of a failover in which the controller finds no leader for any partition."""
    kept = [event for event in events if event["event"] not in ("follower_started", "isr_changed")]
    return [{**event, "event": "partition_offline"} if event["event"] == "leader_started" else event for event in kept]


def test_offline_partitions_end_the_wait_but_are_no_recovery() -> None:
    events = load("kill_worker")
    timeline = Followed(events[0])
    for event in without_leaders(events[1:]):
        timeline.feed(event)
    report = timeline.report()
    assert timeline.settled
    assert report["recovered"] is False
    assert report["offline"] == ["demo/0", "demo/5"]
    assert report["stages_ms"]["serving"] is None


SECOND = 1_000_000_000


def second_act(*later: dict[str, Any]) -> dict[str, Any]:
    """Return the report of a recovered kill, after feeding it these later events."""
    events = load("kill_worker")
    t0_ns, seq = events[0]["t_ns"], events[-1]["seq"]
    due = {
        "event": "replica_moves_scheduled",
        "broker": 1,
        "in_ms": 10_000,
        "reason": "broker_lost",
        "source": "broker 2",
    }
    events.insert(3, {**due, "source": "broker 2", "t_ns": t0_ns + 14_000_000, "seq": events[2]["seq"]})
    for number, fields in enumerate(later, 1):
        event = {"source": "broker 2", **fields, "t_ns": t0_ns + int(fields["at_s"] * SECOND), "seq": seq + number}
        assert problems(event) == []
        events.append(event)
    return report_of(events, "f9")


def test_replica_moves_are_reported() -> None:
    planned = {
        "event": "assignment_planned",
        "controller_epoch": 1,
        "moves": 3,
        "lower_bound": 3,
        "partitions": ["demo/0"],
        "reason": "broker_lost",
        "brokers": [1],
        "moving": ["demo/0", "demo/1"],
        "at_s": 10.5,
    }
    finished = {"event": "replica_moves_finished", "at_s": 11}
    assert second_act()["replica_moves"]["due_ms"] == 10_014
    moved = second_act(planned, {**finished, "partitions": ["demo/0"]})["replica_moves"]
    assert moved["moves"] == 3
    assert moved["started_ms"] == 10_500
    assert moved["finished_ms"] is None
    moved = second_act(planned, {**finished, "partitions": ["demo/0", "demo/1"]})["replica_moves"]
    assert moved["finished_ms"] == 11_000


def test_a_broker_that_returns_in_time_keeps_its_replicas() -> None:
    back = {"event": "broker_registered", "broker": 1, "zxid": 9, "incarnation": "i", "at_s": 5}
    assert second_act(back)["replica_moves"]["returned_ms"] == 5_000


def test_the_report_says_when_an_offline_partition_was_served_again() -> None:
    events = load("kill_worker")
    timeline = Followed(events[0])
    served = [event for event in events[1:] if event["event"] == "leader_started" and event["topic"] == "demo"]
    for event in without_leaders(events[1:]):
        timeline.feed(event)
    assert timeline.settled is True
    assert timeline.recovered is False
    for event in served:
        timeline.feed({**event, "t_ns": events[0]["t_ns"] + 7 * SECOND, "leader_epoch": 99, "seq": 10_000})
    report = timeline.report()
    assert report["recovered"] is True
    assert report["offline"] == []
    assert report["stages_ms"]["serving"] == 7_000


def test_a_broker_without_partitions() -> None:
    injected = {
        "event": "fault_injected",
        "fault": "f1",
        "t_ns": 0,
        "source": "supervisor",
        "kind": "kill",
        "target": 3,
        "broker": 3,
        "controller": {"id": 1, "epoch": 1},
        "led": {},
        "follows": [],
        "together": [3],
        "roles": [],
    }
    timeline = Followed(injected)
    lost = {"event": "broker_lost", "broker": 3, "t_ns": 5_000_000, "source": "broker 1", "by": "certificate"}
    assert timeline.feed(lost)
    report = timeline.report()
    assert report["stages_ms"] == {
        "detected": 5.0,
        "controller": 5.0,
        "reassigned": 5.0,
        "serving": 5.0,
        "first_ack": None,
    }
    assert "it led no partition" in "\n".join(drawn(report))


def test_a_follower_that_its_leader_has_removed_from_the_isr_needs_no_write_of_the_controller() -> None:
    injected = {
        "event": "fault_injected",
        "fault": "f1",
        "t_ns": 0,
        "source": "supervisor",
        "kind": "pause",
        "target": 3,
        "signal": "STOP",
        "broker": 3,
        "controller": {"id": 1, "epoch": 1},
        "led": {},
        "follows": ["demo/0"],
        "together": [3],
        "roles": ["follower"],
    }
    timeline = Followed(injected)
    shrunk = {"event": "isr_changed", "topic": "demo", "partition": 0, "isr": [1, 2], "leader": 1, "leader_epoch": 0}
    timeline.feed({**shrunk, "t_ns": SECOND, "source": "broker 1", "broker": 1})
    timeline.feed({"event": "broker_lost", "broker": 3, "t_ns": 4 * SECOND, "source": "broker 1", "by": "timeout"})
    assert timeline.report()["stages_ms"]["serving"] == 4_000


def probed(*, broker: int = 2, **fields: Any) -> dict[str, Any]:
    """Return the fields of a prober event about the partition that the killed broker led."""
    event = {"t_ns": 0, "source": "prober", "topic": "__prober", "partition": 0, "broker": broker, "leader_epoch": 14}
    return event | fields


def injected_with_prober() -> tuple[Followed, int]:
    """Return the timeline and the start time of a fault whose one probed partition got a new leader after 20 ms."""
    events = load("kill_worker")
    t0_ns = events[0]["t_ns"]
    timeline = Followed({**events[0], "led": {"demo/0": 0}, "probed": {"__prober/0": 0}, "follows": []})
    for event in events[1:]:
        if event["event"] in ("broker_lost", "assignment_written"):
            timeline.feed({**event, "partitions": ["demo/0"]})
    timeline.feed(probed(event="leader_started", topic="demo", source="broker 2", t_ns=t0_ns + 30_000_000))
    return timeline, t0_ns


def test_the_first_ack_ends_the_outage() -> None:
    timeline, t0_ns = injected_with_prober()
    assert not timeline.settled
    assert timeline.failover.phase is Phase.AWAITING_WRITE
    old_leader = probed(event="first_ack", broker=1, leader_epoch=0, t_ns=t0_ns + 1_000_000)
    assert not timeline.feed(old_leader)
    assert timeline.feed(probed(event="first_ack", t_ns=t0_ns + 41_000_000))
    assert timeline.settled
    timeline.feed(
        {
            "event": "records_checked",
            "fault": timeline.id,
            "t_ns": t0_ns + 50_000_000,
            "source": "prober",
            **checked(39.5, acked=70, lost=1, duplicates=2, problems=["gone"]),
        }
    )
    report = timeline.report()
    assert report["stages_ms"]["first_ack"] == 41.0
    measured = ("unavailable_ms", "acked", "acked_lost", "duplicates")
    assert [report[name] for name in measured] == [39.5, 70, 1, 2]
    assert "gone" in report["notes"]


def test_rejected_writes_end_the_wait_without_a_first_ack() -> None:
    timeline, t0_ns = injected_with_prober()
    timeline.feed(probed(event="writes_refused", error="NOT_ENOUGH_REPLICAS", t_ns=t0_ns + 41_000_000))
    assert timeline.settled
    assert timeline.report()["stages_ms"]["first_ack"] is None
    assert timeline.report()["refused"] == ["__prober/0"]
    assert "the first write was rejected" in "\n".join(drawn(timeline.report()))


def test_a_prober_that_ends_is_not_waited_for() -> None:
    timeline, t0_ns = injected_with_prober()
    timeline.feed({"event": "process_exited", "process": "prober", "t_ns": t0_ns + 41_000_000, "source": "supervisor"})
    assert timeline.settled
    assert timeline.report()["stages_ms"]["first_ack"] is None


def test_recorded_events_are_in_the_catalogue() -> None:
    for path in GOLDEN.glob("*.ndjson"):
        for line in path.read_text().splitlines():
            assert problems(json.loads(line)) == []


def test_stalls_of_consumer_groups_are_reported() -> None:
    shop = {"broker": 2, "group": "shop", "protocol": "classic"}
    report = second_act(
        {"at_s": 0.5, "event": "group_resumed", "members": 2, **shop},
        {"at_s": 0.9, "event": "group_resumed", "members": 2, **shop, "group": "audit", "protocol": "consumer"},
        {"at_s": 3.5, "event": "group_stood_still", "ms": 2100, **shop},
        {"at_s": 4.5, "event": "group_stood_still", "ms": 800, **shop},
    )
    assert report["groups"] == [
        {"group": "audit", "protocol": "consumer", "resumed_ms": 900.0, "still_ms": None},
        {"group": "shop", "protocol": "classic", "resumed_ms": 500.0, "still_ms": 2100, "assigned_ms": 3500.0},
    ]
    assert report["notes"] == ["group shop has rebalanced: the rebalance itself held up some partitions for 2.10 s"]
