"""The faults of one command, shown as one."""

from brokerdemo.observe.fault_chart import chart_of
from brokerdemo.observe.joint_report import joint_report
from tests.brokerdemo.cli.conftest import FAULT

NO_STAGES = dict.fromkeys(FAULT["stages_ms"])
OTHER = {**FAULT, "fault": "f8", "target": 3, "roles": ["leader"], "led": ["__consumer_offsets/0", "demo/10"]}


def test_a_stage_is_reached_with_the_last_process_and_counts_from_the_first_signal():
    joint = joint_report([FAULT, {**OTHER, "t_ns": FAULT["t_ns"] + 2_000_000}])
    assert (joint["fault"], joint["targets"], joint["stages_ms"]["serving"]) == ("f7", [2, 3], 33.4)


def test_a_stage_that_one_process_has_not_reached_is_not_reached():
    joint = joint_report([FAULT, {**OTHER, "recovered": False, "stages_ms": {**NO_STAGES, "detected": 5.0}}])
    assert (joint["recovered"], joint["stages_ms"]) == (False, {**NO_STAGES, "detected": 11.8})


def test_a_cut_that_nobody_has_noticed_does_not_hide_the_failover_of_another_broker():
    unnoticed = {**OTHER, "kind": "cut", "recovered": False, "stages_ms": NO_STAGES}
    joint = joint_report([unnoticed, {**FAULT, "kind": "cut"}])
    assert (joint["recovered"], joint["stages_ms"]) == (True, FAULT["stages_ms"])


def test_a_record_that_every_check_misses_is_lost_once():
    joint = joint_report([{**FAULT, "acked_lost": 9}, {**OTHER, "acked": 130, "acked_lost": 9, "unavailable_ms": 50}])
    assert chart_of(joint).effects == (
        "longest wait of a write: 50.0 ms",
        "9 of 130 acknowledged records lost (the prober's)",
    )


def test_a_note_of_several_faults_is_listed_once():
    about_record = "demo/2: 1 acknowledged record at offset 1 is gone: another batch covers it"
    joint = joint_report(
        [{**FAULT, "notes": [about_record]}, {**OTHER, "notes": [about_record, "broker 3 stopped itself"]}]
    )
    assert joint["notes"] == [about_record, "broker 3 stopped itself"]


def test_a_shared_reassignment_is_counted_once():
    moves = {"moves": 6, "due_ms": 9.0, "returned_ms": None, "started_ms": 10.0, "finished_ms": 20.0}
    joint = joint_report([{**FAULT, "replica_moves": moves}, {**OTHER, "replica_moves": moves}])
    assert joint["replica_moves"] == moves


def test_the_chart_names_the_partitions_of_the_user_first():
    assert chart_of(OTHER).headline == "SIGKILL -> broker 3 (leads demo/10, __consumer_offsets/0)"
