"""The comparison of a topic with the clean runs: which method is chosen, and what it notices."""

import json
import time
import uuid

import pytest

from brokerdemo.judge.matching import TopicRecord
from brokerdemo.judge.reference import BY_CHECK, BY_CONTENT, BY_COUNTING, BY_LAST_VALUE, Reference

NUMBERS = range(100_001, 100_013)
INPUTS = [TopicRecord("orders", 0, offset, None, b"%d" % number) for offset, number in enumerate(NUMBERS)]


def topic(values, key=lambda value: None):
    return [TopicRecord("out", 0, at, key(value), json.dumps(value).encode()) for at, value in enumerate(values)]


def invoices(numbers, *, random=False):
    return topic({"order": number, "id": str(uuid.uuid4()) if random else ""} for number in numbers)


def counts(*values, stamped=False):
    """Return the updates of a running count for each customer. A value is a customer and a count, such as `a3`."""
    updates = ({"of": one[0], "count": int(one[1:]), "at": time.time() if stamped else 0} for one in values)
    return topic(updates, lambda update: update["of"].encode())


def reference(*samples, inputs=INPUTS, has_check=False):
    return Reference("out", inputs, samples, None, has_check=has_check)


def offsets(records):
    return [record.offset for record in records]


@pytest.mark.parametrize("random", [False, True])
@pytest.mark.parametrize("inputs", [INPUTS, []])
def test_a_duplicate_does_not_hide_a_loss(inputs, random):
    clean = reference(invoices(NUMBERS, random=random), invoices(NUMBERS, random=random), inputs=inputs)
    found = clean.compare(invoices([*NUMBERS[:4], *NUMBERS[5:], NUMBERS[0]], random=random))
    assert (offsets(found.missing), offsets(found.twice)) == ([4], [0])
    assert found.missing[0].topic == ("orders" if inputs else "out")
    assert clean.method == BY_CONTENT if not random else "'order'" in clean.method


def test_a_filter_must_pass_the_same_inputs():
    clean = reference(invoices(NUMBERS[::3], random=True), invoices(NUMBERS[::3], random=True))
    assert not clean.compare(invoices(NUMBERS[::3], random=True)).missing
    assert offsets(clean.compare(invoices(NUMBERS[3::3], random=True)).missing) == [0]


def test_a_duplicate_in_a_clean_run_is_not_required():
    clean = reference(invoices(NUMBERS), invoices([*NUMBERS, NUMBERS[0]]))
    assert (clean.compare(invoices(NUMBERS)).missing, offsets(clean.compare(invoices(NUMBERS[1:])).missing)) == (
        [],
        [0],
    )


@pytest.mark.parametrize("other", [[], NUMBERS[1:]])
def test_clean_runs_that_disagree_have_no_method_unless_there_is_a_check(other):
    assert reference(invoices(NUMBERS), invoices(other)).method == ""
    assert reference(invoices(NUMBERS), invoices(other), has_check=True).method == BY_CHECK


def test_outputs_that_are_not_tied_to_inputs_are_left_to_the_check():
    sums = topic([21, 57])
    assert (reference(sums, sums).method, reference(sums, sums, has_check=True).method) == (BY_CONTENT, BY_CHECK)
    assert reference(invoices(NUMBERS), invoices(NUMBERS), has_check=True).method == BY_CONTENT


def test_sums_of_regrouped_input_are_neither_lost_nor_judged():
    found = reference(topic([21, 57]), topic([21, 57])).compare(topic([3, 75]))
    assert (found.missing, bool(found.doubt), found.may_depend_on_timing) == ([], True, True)


def test_counting_proves_nothing_once_there_are_duplicates():
    def opaque(count):
        return topic(
            uuid.uuid4().bytes.hex().translate(str.maketrans("0123456789", "ghijklmnop")) for _ in range(count)
        )

    clean = reference(opaque(12), opaque(12))
    assert (clean.method, len(clean.compare(opaque(11)).missing)) == (BY_COUNTING, 1)
    assert (bool(clean.compare(opaque(12)).doubt), bool(clean.compare(opaque(13)).doubt)) == (False, True)


@pytest.mark.parametrize("stamped", [False, True])
@pytest.mark.parametrize(
    ("written", "missing", "changed"),
    [("a1 b2 a5 b6 a6", 0, 0), ("a6 b6 a7", 0, 1), ("a3 b6", 0, 1), ("a6 b6 a2", 0, 1), ("a6", 1, 0)],
)
def test_an_aggregate_is_compared_by_the_last_value_of_each_key(written, missing, changed, stamped):
    clean = reference(counts("a3", "b3", "a6", "b6", stamped=stamped), counts("b5", "a6", "b6", stamped=stamped))
    found = clean.compare(counts(*written.split(), stamped=stamped))
    assert clean.method == BY_LAST_VALUE
    assert (len(found.missing), len(found.changed), found.unexpected, found.doubt) == (missing, changed, [], "")


def test_an_aggregate_whose_clean_runs_wrote_only_final_values_may_write_intermediate_ones():
    clean = reference(counts("a6", "b6"), counts("b6", "a6"))
    assert clean.compare(counts("a3", "a6", "b6")).unexpected == []
    assert len(clean.compare(counts("a6", "b8")).changed) == 1


def test_last_values_that_hide_what_changes_are_no_comparison():
    def beats(count):
        return topic(({"at": 1_700_000_000 + n} for n in range(count)), lambda _: b"service")

    assert reference(beats(3), beats(4)).method == ""


@pytest.mark.parametrize("stamped", [False, True])
def test_a_running_total_that_starts_again_is_wrong_although_each_input_has_an_output(stamped):
    def totals(restart_at):
        rows = ({"order": n, "total": at % restart_at, "at": stamped and time.time()} for at, n in enumerate(NUMBERS))
        return topic(rows, lambda _: b"anna")

    clean = reference(totals(99), totals(99))
    assert (clean.compare(totals(99)).changed, clean.compare(totals(6)).missing) == ([], [])
    assert clean.compare(totals(6)).changed
