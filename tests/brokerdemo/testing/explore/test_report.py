"""The lines that explain a failed run."""

import json
from random import choices

import pytest

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.record_batch import Record
from brokerdemo.kafka.request_faults import Point
from brokerdemo.testing.explore.reports import report
from brokerdemo.testing.explore.reports.failure_details import _named, _on_wrong_content
from brokerdemo.testing.judge.expectations import Service as Described
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.judging import judge
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.observation import Observation
from brokerdemo.testing.judge.records import Log
from brokerdemo.testing.judge.verdict import Evidence
from tests.brokerdemo.testing.explore.simulated_pool import calibrated
from tests.brokerdemo.testing.explore.simulated_service import Service
from tests.brokerdemo.testing.judge.examples import NUMBERS, reference


def random_id():
    """Return an id that is not recognised as random, as a ULID is not."""
    return "".join(choices("GHJKMNPQRSTVWXYZ", k=70))


def invoice(order, *, key=b"anna", total=b"7", **changes):
    value = {"id": random_id(), "order": order, "rate": order % 3 + 0.25, "attempt": 1, "lag_s": 2, "state": "Paid"}
    headers = (("trace", random_id().encode()), ("total", total))
    return TopicRecord("out", 0, order % 100, key, json.dumps(value | changes).encode(), headers)


def line(order, *, lag=2):
    return TopicRecord("out", 0, order % 100, None, f"{random_id()} 2031-01-02 10:00:00 {order} lag={lag}".encode())


def exact_line(order, *, state="Paid"):
    return TopicRecord("out", 0, order % 100, None, f"{order} {'x' * 70}:{state}".encode())


def lines_about(output, **changes):
    """Return the lines about a run in which the first output has these changes."""
    clean = reference(*([output(order) for order in NUMBERS] for _ in range(2)))
    records = [output(NUMBERS[0], **changes), *map(output, NUMBERS[1:])]
    history, partition = ProgramHistory(0), TopicPartition("out", 0)
    history.writes.partitions.add(partition)
    batch = record_batch.build([Record(record.value, record.key, 0, record.headers) for record in records])
    observation = Observation(
        history=history, logs={partition: Log(partition, [batch])}, until_ns=0, references=[clean]
    )
    return [text for _, text in _on_wrong_content(judge(observation, Described()).comparisons[0])]


@pytest.mark.parametrize(
    ("output", "changes", "text"),
    [
        (invoice, {"rate": 9}, "the field rate is 9, not 2.25"),
        (invoice, {"rate": None}, "the field rate is absent, not 2.25"),
        (invoice, {"lag_s": 9, "attempt": 2}, "the field lag_s is 9, not 2"),
        (invoice, {"lag_s": 9, "state": "Open"}, "the field lag_s is 9, not 2; the field state is Open, not Paid"),
        (invoice, {"key": None}, "the key is absent, not anna"),
        (invoice, {"total": b"9"}, "the header total is 9, not 7"),
        (line, {"lag": 9}, "word 5 of the value is lag=9, not lag=2"),
        (exact_line, {"state": "Open"}, "word 2 of the value is ...xxxxxxxxxxxxxx:Open, not ...xxxxxxxxxxxxxx:Paid"),
        (exact_line, {"state": "paid"}, "the value is ...xxxxxxxxxxxxxx:paid, not ...xxxxxxxxxxxxxx:Paid"),
    ],
)
def test_a_wrong_record_is_shown_with_only_the_fields_that_have_failed_it(output, changes, text):
    assert lines_about(output, **changes)[0].partition(": ")[2] == text


def test_the_advice_on_a_harmless_field_suggests_an_id_field_only_for_json():
    assert "agree on the field lag_s;" in lines_about(invoice, lag_s=9)[1]
    assert ["--id-field" in lines[1] for lines in (lines_about(invoice, lag_s=9), lines_about(line, lag=9))] == [1, 0]


def test_a_lost_record_is_shown_with_its_key_and_its_value():
    assert _named([TopicRecord("orders", 0, 3, b"anna", b"100004")]) == "orders/0 offset 3 key 'anna' (100004)"


async def test_the_verdict_counts_the_symptoms_of_the_failed_points_but_not_of_accepted_ones():
    exploration, _ = await calibrated(Service.work)
    exploration.accept = ["OffsetCommit:*"]
    symptoms = {
        "Produce#1:after:drop": {"is_finished": False},
        "Produce#1:before:kill_client": {"lost": 4, "twice": 1, "changed": 1, "reordered": 1},
        "Produce#2:before:kill_client": {"lost": 1, "check_failed": True, "has_crashed": True},
        "OffsetCommit#1:before:expel": {"lost": 1},
    }
    for point, facts in symptoms.items():
        evidence = Evidence(**{"is_triggered": True, "is_finished": True, "is_compared": True} | facts)
        exploration.outcomes.append(exploration.outcome(Point.parse(point), evidence, None, ""))
    assert report.conclusion(exploration)[-1] == (
        "verdict    FAILED: records lost at 2 points, records written twice at 1 point, unexpected results at 1 point, "
        "records out of order at 1 point, the check failed at 1 point, stuck at 1 point, crashed at 1 point; "
        "accepted: lost"
    )
