"""A command line of `certify` as an exploration: its input, and how its records are made comparable."""

import json
import os
import struct
import subprocess
import sys

import pytest

from brokerdemo.cli.explore_options import Options, new_exploration
from brokerdemo.common.errors import ClusterError
from brokerdemo.testing.explore.reports import report
from brokerdemo.testing.judge.matching import TopicRecord
from tests.brokerdemo.testing.judge.matches import match, unanswered

SERVICE = {"command": "./shop", "reads": ["orders"], "writes": ["invoices"]}


def subject_of(**options):
    return new_exploration(Options(**SERVICE | options)).subject


def missing(subject, outputs):
    """Return the offsets of the inputs that these (key, value) pairs leave without an output."""
    records = [TopicRecord("invoices", 0, offset, *output) for offset, output in enumerate(outputs)]
    matching = match(subject.plan.inputs, list(map(subject.comparable, records)))
    assert not matching.only_counted
    return [record.offset for record in unanswered(matching)]


@pytest.mark.parametrize("feed", ["", "20/s"])
def test_each_input_topic_is_fed_without_further_options(feed):
    plan = subject_of(reads=["orders,payments:1"], feed=feed).plan
    assert [len(records) for records in (plan.inputs, *plan.other_inputs)] == [12, 12]
    assert (plan.partitions, plan.topics) == (3, ["payments", "invoices"])


def test_binary_outputs_are_tied_to_their_inputs_by_the_fed_numbers():
    outputs = [(None, struct.pack(">qq", 7**20 + number, number)) for number in range(100_002, 100_013)]
    assert missing(subject_of(reads=["orders:1"]), outputs) == [0]


def test_the_users_ids_replace_the_inference():
    outputs = [(b"%d" % number, b"%d" % (number - 1)) for number in range(100_002, 100_013)]
    assert missing(subject_of(reads=["orders:1"], id=["invoices=key"]), outputs) == [0]
    assert missing(subject_of(reads=["orders:1"], id=["invoices=value"]), outputs) == [11]


@pytest.mark.processes
def test_the_input_is_encoded_for_the_service_and_decoded_for_the_comparison():
    subject = subject_of(feed="1", encode="tr 0-9 a-j", decode="tr a-j 0-9")
    assert subject.feeds["orders"].record(0) == (None, b"baaaab")
    assert subject.plan.inputs[0].value == b"100001"


@pytest.mark.parametrize(
    ("options", "error"),
    [({"brokers": "1"}, "at least 3"), ({"accept": ["all"]}, "no finding 'all'"), ({"feed": "0"}, "at least one")],
)
def test_what_cannot_apply_is_an_error(options, error):
    with pytest.raises(ClusterError, match=error):
        subject_of(**options)


def test_the_first_line_states_the_faults_the_timing_and_the_judge():
    assert report.opening(new_exploration(Options(**SERVICE, once=True, accept=["stuck"]))) == (
        "faults: one in each run, at each type of request; timing: quick failovers, and outages of 10s; "
        "judged by: a comparison with runs without a fault, --once; accepts: stuck"
    )


JOIN = r"""
import os, sys, time
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

cluster = {"bootstrap.servers": sys.argv[1], "log_level": 0}
producer = Producer({**cluster, "enable.idempotence": True})
consumer = Consumer({**cluster, "group.id": "shop", "auto.offset.reset": "earliest", "enable.auto.commit": False})
consumer.subscribe(["orders", "payments"])
while True:
    if (record := consumer.poll(0.1)) is not None and not record.error():
        if sys.argv[2] == "early":
            consumer.commit(record, asynchronous=False)
        if record.topic() == "orders":
            assert record.value().isalpha()
            producer.produce("invoices", os.urandom(8).hex(), headers=record.headers())
            producer.flush()
        consumer.commit(record, asynchronous=False)
"""
CERTIFIED = [
    *("--writes", "invoices,rejected", "--header", "order=o-{n}", "--id", "header:order", "--group", "shop"),
    *("--encode", "tr 0-9 a-j", "--decode", "cat", "--feed", "20/s", "--stop-within", "1s"),
    *("--check", 'test "$(wc -l < "$BROKERDEMO_OUTPUTS")" -ge "$(wc -l < "$BROKERDEMO_FED")"'),
]


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("style", "reads", "point", "result"),
    [
        ("healthy", "orders:1,payments:1", "Produce#2:before:kill_client", ("passed", 0, None)),
        ("early", "orders:1", "Produce#2:before:kill_client", ("failed", 1, 12)),
        ("early", "orders:1", "Produce#2:after:drop", ("failed", 0, 12)),
    ],
)
def test_a_command_line_of_certify_is_explored(tmp_path, style, reads, point, result):
    (tmp_path / "join.py").write_text(JOIN)
    command = [sys.executable, "-m", "brokerdemo", "explore", f"{sys.executable} join.py {{bootstrap}} {style}"]
    done = subprocess.run(
        [*command, "--reads", reads, *CERTIFIED, "--at", point, "--within", "8s", "--json"],
        cwd=tmp_path,
        env={**os.environ, "BROKERDEMO_HOME": str(tmp_path / "home")},
        capture_output=True,
        text=True,
    )
    assert "by the id" in done.stderr, done.stderr
    fields = json.loads(done.stdout)["result"]
    assert (fields["verdict"], fields["lost"], fields["at_risk"]) == result, done.stderr
