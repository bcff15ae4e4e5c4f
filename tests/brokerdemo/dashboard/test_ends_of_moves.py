"""A move that does not end with the controller's usual event is still reported as what it was."""

import pytest

from brokerdemo.dashboard.recording import Recording
from tests.brokerdemo.observe.recorded import Log


@pytest.mark.parametrize(
    "end",
    [
        {"event": "topic_deleted", "topic": "t"},
        {"event": "assignment_written", "controller_epoch": 1, "partitions": [], "replicas": [["t", 0, [4, 2, 3]]]},
    ],
    ids=["the topic is deleted", "the controller dies after its write"],
)
def test_the_moves_of_a_kill_end_without_their_event(end):
    log = Log()
    log.fail_over(0, 1, 2, [2, 3])
    plan = {"moves": 1, "lower_bound": 1, "reason": "broker_lost", "brokers": [1], "moving": ["t/0"]}
    log.add(10_000, "assignment_planned", 4, controller_epoch=1, partitions=["t/0"], **plan)
    log.add(10_001, "assignment_written", 4, controller_epoch=1, partitions=[], replicas=[["t", 0, [4, 2, 3, 1]]])
    assert log.report("f1")["replica_moves"]["finished_ms"] is None
    fields = dict(end)
    log.add(11_000, fields.pop("event"), 4, **fields)
    assert log.report("f1")["replica_moves"]["finished_ms"] == 11_000


@pytest.mark.parametrize("outcome", ["cancelled", "partly cancelled"])
def test_the_page_and_the_timeline_call_a_cancelled_move_cancelled(outcome):
    log, recording = Log(), Recording()
    log.add(0, "stop_began", stop="m1", action="reassign", brokers=[], counts_acks=True)
    log.add(15_600, "move_ended", stop="m1", outcome=outcome)
    for event in log.events:
        recording.apply(event)
    recording.advance(recording.model.now_ns, {})
    assert recording.values["fault m1"]["outcome"] == outcome
    assert log.text("m1").startswith(f"reassignment ({outcome})")
