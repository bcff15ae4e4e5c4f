"""Tests the sans-IO parts of `explore`: deriving fault points, judging output records, and rewriting paths."""

import json
import shlex
import uuid
from pathlib import Path

import pytest

from brokerdemo.explore.known_bugs import known_bug
from brokerdemo.explore.points import points_of
from brokerdemo.explore.reference import Reference
from brokerdemo.explore.trace import Trace
from brokerdemo.explore.verdict import Run, is_accepted, judge
from brokerdemo.explore.working_directory import with_absolute_paths
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.kafka.request_faults import Point

NUMBERS = range(100_001, 100_013)
INPUTS = [TopicRecord("orders", 0, offset, None, b"%d" % number) for offset, number in enumerate(NUMBERS)]


def outputs(numbers, *, random=False, topic="invoices"):
    values = ({"order": number, "id": str(uuid.uuid4()) if random else ""} for number in numbers)
    return {topic: [TopicRecord(topic, 0, at, None, json.dumps(value).encode()) for at, value in enumerate(values)]}


def verdict(point, written, *, inputs=INPUTS, random=False, once=True, **fields):
    reference = Reference(inputs, [outputs(NUMBERS, random=random), outputs(NUMBERS, random=random)])
    return judge(Run(Point.parse(point), Path(), bool(inputs), outputs=written, **fields), reference, once=once)


@pytest.mark.parametrize("random", [False, True])
@pytest.mark.parametrize("inputs", [INPUTS, []])
def test_a_duplicate_does_not_hide_a_loss(inputs, random):
    written = outputs([*NUMBERS[:4], *NUMBERS[5:], NUMBERS[0]], random=random)
    found = verdict("Produce:after:drop", written, inputs=inputs, random=random)
    assert ([record.offset for record in found.lost], [record.offset for record in found.twice]) == ([4], [0])
    assert found.lost[0].topic == ("orders" if inputs else "invoices")


def test_a_duplicate_fails_only_a_program_that_promises_exactly_once():
    written = outputs([*NUMBERS, NUMBERS[0]])
    assert str(verdict("Produce:after:drop", written)) == "1 record twice"
    assert not verdict("Produce:after:drop", written, once=False).symptoms
    assert not verdict("Produce:after:kill_client", written, inputs=[]).symptoms


def test_a_rejected_record_may_go_to_a_dead_letter_topic():
    written = outputs(NUMBERS[1:])
    diverted = written | outputs(NUMBERS[:1], topic="dead-letters")
    assert verdict("Produce:before:MESSAGE_TOO_LARGE", written).symptoms == ["lost"]
    assert verdict("Produce:before:MESSAGE_TOO_LARGE", diverted).symptoms == []
    assert verdict("Produce:before:drop", diverted).symptoms == ["lost"]


def test_a_program_may_exit_only_on_a_lasting_error():
    assert verdict("Produce:before:MESSAGE_TOO_LARGE", outputs(NUMBERS), crashes=[1]).symptoms == []
    assert verdict("Produce:before:NOT_ENOUGH_REPLICAS", outputs(NUMBERS), crashes=[1]).symptoms == ["crashed"]


def line(api, ms, **fields):
    return {"api": api, "client_id": "shop", "t_ns": ms * 10**6, **fields}


def produce(ms, acks=-1, topic="invoices"):
    return line("Produce", ms, acks=acks, batches=[{"topic": topic}])


def test_points_follow_the_requests_of_the_clean_run():
    weak = [str(point) for point in points_of(Trace(produce(ms, acks=1) for ms in range(3)))]
    assert weak[0] == "Produce#2:after:kill_leader_ahead"
    assert not [point for point in weak if "REQUEST_TIMED_OUT" in point or not point.startswith("Produce")]
    timer = points_of(Trace([produce(0), line("OffsetCommit", 5000, asked_ns=0)]))
    assert str(timer[0]) == "Produce#1:before:kill_client=6500ms"
    assert {point.topic for point in points_of(Trace([produce(0), produce(1, topic="audit")]))} == {"invoices", "audit"}


def test_a_known_bug_needs_its_library_its_symptom_and_its_requests():
    point = Point.parse("OffsetFetch:before:NOT_COORDINATOR")
    struck = line("OffsetFetch", 1, struck=str(point), software="librdkafka 2.16.0")
    assert "5586" in known_bug(point, Trace([struck]), ["stuck"], "")
    assert not known_bug(point, Trace([struck]), ["lost"], "")
    assert not known_bug(point, Trace([struck | {"software": "kgo 1.20"}]), ["stuck"], "")
    assert not known_bug(point, Trace([struck, line("OffsetFetch", 3, asked_ns=2 * 10**6)]), ["stuck"], "")


def test_an_accepted_point_matches_at_any_request_number():
    point = Point.parse("Produce#2:before:kill_client=6s")
    patterns = ["Produce#1:before:kill_client", "*:kill_client", "Produce:after:kill_client"]
    assert [is_accepted(point, (pattern,)) for pattern in patterns] == [True, True, False]


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("python app.py orders", "python ~/app.py orders"),
        ("python 'app.py' --config=app.py", "python ~/app.py --config=~/app.py"),
        ("java -cp python:missing Main", "java -cp ~/python:missing Main"),
        ("cd . && python app.py", "cd ~/. && python app.py"),
    ],
)
def test_paths_in_a_command_survive_the_change_of_directory(tmp_path, command, expected):
    origin = tmp_path / "my project"
    (origin / "python").mkdir(parents=True)
    (origin / "app.py").touch()
    words = shlex.split(with_absolute_paths(command, origin))
    assert [word.replace(str(origin), "~") for word in words] == expected.split()


def test_the_lost_join_response_is_not_the_one_that_only_assigns_a_member_id():
    joins = [line("JoinGroup", 1, asked_ns=0, error=79), line("JoinGroup", 2, asked_ns=1)]
    assert "JoinGroup#2:after:drop" in map(str, points_of(Trace(joins)))
