"""A command line of `certify` as an exploration: its input, and how its records are made comparable."""

import struct

import pytest

from brokerdemo.cli.explore_options import Options, new_exploration
from brokerdemo.errors import ClusterError
from brokerdemo.explore import report
from brokerdemo.judge.matching import TopicRecord, match

SERVICE = {"command": "./shop", "reads": ["orders"], "writes": ["invoices"]}


def subject_of(**options):
    return new_exploration(Options(**SERVICE | options)).subject


def missing(subject, outputs):
    """Return the offsets of the inputs that these (key, value) pairs leave without an output."""
    records = [TopicRecord("invoices", 0, offset, *output) for offset, output in enumerate(outputs)]
    matching = match(subject.plan.inputs, list(map(subject.comparable, records)))
    assert not matching.only_counted
    return [record.offset for record in matching.missing]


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
