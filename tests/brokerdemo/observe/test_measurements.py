"""The faults of one command, measured as one."""

from brokerdemo.observe.fault_chart import headline
from brokerdemo.observe.statements import measurements
from brokerdemo.observe.statements.types import LongestWait, RecordsChecked, RecoveryVerdict
from tests.brokerdemo.cli.conftest import FAULT
from tests.brokerdemo.observe.example_events import CHECK

NO_STAGES = dict.fromkeys(FAULT["stages_ms"])
OTHER = {**FAULT, "fault": "f8", "target": 3, "roles": ["leader"], "led": ["__consumer_offsets/0", "demo/10"]}


def test_a_stage_is_reached_with_the_last_process_and_counts_from_the_first_signal():
    assert measurements.stage_ms([FAULT, {**OTHER, "t_ns": FAULT["t_ns"] + 2_000_000}], "serving") == 33.4


def test_a_stage_that_one_process_has_not_reached_is_not_reached():
    reports = [FAULT, {**OTHER, "recovered": False, "stages_ms": {**NO_STAGES, "detected": 5.0}}]
    assert {stage: measurements.stage_ms(reports, stage) for stage in NO_STAGES} == {**NO_STAGES, "detected": 11.8}
    assert measurements.recovery(reports).verdict is RecoveryVerdict.NOT_RECOVERED


def test_a_cut_that_nobody_has_noticed_does_not_hide_the_failover_of_another_broker():
    reports = [{**OTHER, "kind": "cut", "recovered": False, "stages_ms": NO_STAGES}, {**FAULT, "kind": "cut"}]
    assert {stage: measurements.stage_ms(reports, stage) for stage in NO_STAGES} == FAULT["stages_ms"]


def test_a_record_that_every_check_misses_is_lost_once():
    earlier = CHECK | {"ms": 55, "acked": 120, "longest_wait_ms": 52}
    reports = [{**FAULT, "last_check": earlier}, {**OTHER, "last_check": CHECK}]
    assert measurements.records(reports) == RecordsChecked(at_ms=60, acked=130, lost=9)
    assert measurements.longest_wait(reports) == LongestWait(ms=52, until_ms=60, is_waiting=False)


def test_the_headline_names_the_partitions_of_the_user():
    assert headline([OTHER]) == "SIGKILL -> broker 3 (leads demo/10)"
