"""The comparison of a topic with the clean runs: which method is chosen, and what it notices."""

import json
import time
import uuid
from random import Random

import pytest

from brokerdemo.testing.judge.content import fields
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reference import BY_CHECK, BY_CONTENT, BY_COUNTING, BY_LAST_VALUE
from tests.brokerdemo.testing.judge.examples import INPUTS, NUMBERS, reference


def topic(values, key=lambda value: None):
    return [
        TopicRecord("out", 0, offset, key(value), json.dumps(value).encode()) for offset, value in enumerate(values)
    ]


@pytest.fixture(autouse=True)
def _repeatable_ids(monkeypatch):
    generator = Random(1)
    monkeypatch.setattr(uuid, "uuid4", lambda: uuid.UUID(int=generator.getrandbits(128), version=4))


def invoices(numbers, *, random=False):
    return topic({"order": number, "id": str(uuid.uuid4()) if random else ""} for number in numbers)


def counts(*values, stamped=False):
    """Return the updates of a running count for each customer. A value is a customer and a count, such as `a3`."""
    updates = ({"of": update[0], "count": int(update[1:]), "at": time.time() if stamped else 0} for update in values)
    return topic(updates, lambda update: update["of"].encode())


def noise():
    return uuid.uuid4().hex.translate(str.maketrans("0123456789", "ghijklmnop"))


def opaque(count):
    return topic(noise() for _ in range(count))


def offsets(records):
    return [record.offset for record in records]


@pytest.mark.parametrize("random", [False, True])
@pytest.mark.parametrize("inputs", [INPUTS, []])
def test_a_duplicate_does_not_hide_a_loss(inputs, random):
    clean = reference(invoices(NUMBERS, random=random), invoices(NUMBERS, random=random), inputs=inputs)
    difference = clean.compare(invoices([*NUMBERS[:4], *NUMBERS[5:], NUMBERS[0]], random=random))
    assert offsets(difference.missing) == [4]
    assert offsets(difference.twice) == [0]
    assert difference.missing[0].topic == ("orders" if inputs else "out")
    assert clean.method == BY_CONTENT if not random else "'order'" in clean.method


def test_a_filter_must_pass_the_same_inputs():
    clean = reference(invoices(NUMBERS[::3], random=True), invoices(NUMBERS[::3], random=True))
    assert not clean.compare(invoices(NUMBERS[::3], random=True)).missing
    assert offsets(clean.compare(invoices(NUMBERS[3::3], random=True)).missing) == [0]


def test_a_duplicate_in_a_clean_run_is_not_required():
    clean = reference(invoices(NUMBERS), invoices([*NUMBERS, NUMBERS[0]]))
    assert clean.compare(invoices(NUMBERS)).missing == []
    assert offsets(clean.compare(invoices(NUMBERS[1:])).missing) == [0]


@pytest.mark.parametrize("other", [[], NUMBERS[1:]])
def test_clean_runs_that_disagree_have_no_method_even_with_a_check(other):
    assert reference(invoices(NUMBERS), invoices(other)).method == ""
    assert reference(invoices(NUMBERS), invoices(other), has_check=True).method == ""


def test_outputs_that_are_not_tied_to_inputs_are_left_to_the_check():
    sums = topic([21, 57])
    assert reference(sums, sums).method == BY_CONTENT
    assert reference(sums, sums, has_check=True).method == BY_CHECK
    assert reference(invoices(NUMBERS), invoices(NUMBERS), has_check=True).method == BY_CONTENT


def test_sums_of_regrouped_input_are_neither_lost_nor_judged():
    difference = reference(topic([21, 57]), topic([21, 57])).compare(topic([3, 75]))
    assert difference.missing == []
    assert difference.doubt
    assert difference.may_depend_on_timing is True


def test_counting_proves_nothing_once_there_are_duplicates():
    clean = reference(opaque(12), opaque(12))
    assert clean.method == BY_COUNTING
    assert len(clean.compare(opaque(11)).missing) == 1
    assert clean.compare(opaque(11)).is_counted
    assert not (clean.compare(opaque(12)).doubt)
    assert clean.compare(opaque(13)).doubt


@pytest.mark.parametrize("stamped", [False, True])
@pytest.mark.parametrize(
    ("written", "missing", "changed"),
    [("a1 b2 a5 b6 a6", 0, 0), ("a6 b6 a7", 0, 1), ("a3 b6", 0, 1), ("a6 b6 a2", 0, 1), ("a6", 1, 0)],
)
def test_an_aggregate_is_compared_by_the_last_value_of_each_key(written, missing, changed, stamped):
    clean = reference(counts("a3", "b3", "a6", "b6", stamped=stamped), counts("b5", "a6", "b6", stamped=stamped))
    difference = clean.compare(counts(*written.split(), stamped=stamped))
    assert clean.method == BY_LAST_VALUE == "by the last value of each key"
    assert len(difference.missing) == missing
    assert len(difference.changed) == changed
    assert difference.unexpected == []
    assert difference.doubt == ""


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
    def running(restart_at):
        rows = (
            {"order": n, "total": index % restart_at, "at": stamped and time.time()} for index, n in enumerate(NUMBERS)
        )
        return topic(rows, lambda _: b"anna")

    clean = reference(running(99), running(99))
    assert clean.compare(running(99)).changed == []
    assert clean.compare(running(6)).missing == []
    assert len(clean.compare(running(6)).changed) == (1 if stamped else 6)


@pytest.mark.parametrize("inputs", [INPUTS, []])
def test_the_field_that_the_user_names_is_the_identifier(inputs):
    rows = topic({"order": number, "copy": number} for number in NUMBERS)
    for name in ("order", "copy"):
        assert f"'{name}'" in reference(rows, list(rows), inputs=inputs, id_field=name).method


def test_a_check_replaces_counting_but_not_a_comparison_by_key():
    inputs = [record._replace(key=b"customer-%d" % (record.offset % 2)) for record in INPUTS]

    def by_key():
        return [record._replace(key=source.key) for record, source in zip(opaque(12), inputs, strict=True)]

    assert reference(opaque(12), opaque(12), has_check=True).method == BY_CHECK
    assert reference(by_key(), by_key(), inputs=inputs, has_check=True).method.startswith("by the key, which several")


def test_every_output_of_an_input_is_required_if_the_clean_runs_agree_on_their_number():
    clean = reference(invoices([*NUMBERS] * 2, random=True), invoices([*NUMBERS] * 2, random=True))
    difference = clean.compare(invoices([*NUMBERS, *NUMBERS[1:], NUMBERS[5]], random=True))
    assert difference.topic == "out"
    assert offsets(difference.missing) == [0]
    assert offsets(difference.twice) == [5]


@pytest.mark.parametrize(("second", "changed"), [("reserved", [1]), ("billed", []), ("cancelled", [1])])
def test_a_copy_of_one_output_does_not_replace_another_output_of_the_same_input(second, changed):
    def events(second="billed"):
        names = ["reserved", second, *["reserved", "billed"] * 11]
        return topic(
            {"order": NUMBERS[index // 2], "event": name, "id": uuid.uuid4().hex} for index, name in enumerate(names)
        )

    assert [old.offset for _, old in reference(events(), events()).compare(events(second)).changed] == changed
    assert reference(events(), events(second)).compare(events(second)).changed == []


@pytest.mark.parametrize(
    ("value", "changed"),
    [
        (lambda order, nth, restarted: {"balance": 50 * nth}, 6),
        (lambda order, nth, restarted: {"balance": 10**12 + 50 * nth}, 6),
        (lambda order, nth, restarted: {"note": f"{50 * nth} EUR at {time.time()}"}, 6),
        (lambda order, nth, restarted: {"number": f"INV-{nth + 1:03}"}, 0),
        (lambda order, nth, restarted: {"attempt": 1 + restarted}, 0),
        (lambda order, nth, restarted: {"paid": 1 - restarted}, 6),
        (lambda order, nth, restarted: {"rate": 19 + restarted}, 6),
        (lambda order, nth, restarted: {"status": "declined" if restarted else "paid"}, 6),
        (lambda order, nth, restarted: {"note": f"{'declined' if restarted else 'paid'} at {time.time()}"}, 6),
        (lambda order, nth, restarted: {"host": noise(), "balance": order * 50}, 0),
        (lambda order, nth, restarted: {"host": noise(), "balance": nth * 50}, 6),
    ],
)
def test_the_fields_that_depend_on_the_input_are_compared_beside_a_timestamp(value, changed):
    def outputs(restart_at=99):
        rows = (
            value(order, index % restart_at, index >= restart_at) | {"order": order}
            for index, order in enumerate(NUMBERS)
        )
        return topic(row | {"at": time.time()} for row in rows)

    assert len(reference(outputs(), outputs()).compare(outputs(restart_at=6)).changed) == changed
    assert reference(outputs(), outputs(), id_field="order").compare(outputs(restart_at=6)).changed == []


def test_a_timestamp_is_compared_if_the_clean_runs_agree_on_it():
    def dated(day):
        return topic({"order": number, "on": f"2020-01-{day} 10:00"} for number in NUMBERS)

    assert len(reference(dated(10), dated(10)).compare(dated(11)).changed) == 12


def test_each_output_with_other_content_is_changed():
    clean = reference(invoices(NUMBERS), invoices(NUMBERS))
    wrong = topic({"order": number, "id": "x" if number in NUMBERS[2:4] else ""} for number in NUMBERS)
    difference = clean.compare(wrong)
    assert [(new.offset, old.offset) for new, old in difference.changed] == [(2, 2), (3, 3)]
    assert difference.missing == []
    assert difference.may_depend_on_timing is True


@pytest.mark.parametrize(
    ("clean", "written", "depends"),
    [
        (NUMBERS, NUMBERS[1:], False),
        (NUMBERS, [*NUMBERS, 7], False),
        (NUMBERS, [*NUMBERS[1:], 7], True),
        (NUMBERS[::2], NUMBERS[::2], False),
        (NUMBERS[::2], NUMBERS[2::2], True),
    ],
)
def test_only_a_replaced_or_filtered_record_calls_for_another_clean_run(clean, written, depends):
    assert reference(invoices(clean), invoices(clean)).compare(invoices(written)).may_depend_on_timing is depends


def test_the_longest_clean_run_decides_whether_the_program_is_a_filter():
    clean = reference(invoices(NUMBERS[:0:-1]), invoices([*NUMBERS[1:], NUMBERS[1]]))
    assert offsets(clean.compare(invoices([*NUMBERS[2:], 7])).missing) == [1]


def test_without_input_the_identifier_is_what_the_clean_runs_share():
    samples = [topic({"id": noise(), "order": number} for number in NUMBERS) for _ in range(2)]
    assert reference(*samples, inputs=[]).method == "by the JSON field 'order'"


def test_an_aggregate_is_not_counted_by_key_and_may_repeat_its_last_value():
    inputs = [record._replace(key=b"ab"[record.offset % 2 :][:1]) for record in INPUTS]
    samples = counts("a3", "a6", "a6", "b6"), counts("a2", "a4", "a6", "b6")
    assert reference(*samples, inputs=inputs).method == BY_LAST_VALUE


def test_the_last_value_of_a_key_does_not_matter_if_each_record_is_compared():
    keyed = topic("ab", str.encode)
    difference = reference(keyed, keyed, inputs=[]).compare([keyed[0], keyed[1]._replace(value=b"x")])
    assert len(difference.missing) == 1
    assert difference.changed == []
    assert reference(*[counts("a1", "a2")] * 2, inputs=[]).compare(counts("a2", "a1")).changed == []


def test_clean_runs_that_differ_only_in_long_identifiers_disagree():
    inputs = [record._replace(value=b"%d" % (10**10 + record.offset)) for record in INPUTS]
    samples = (invoices(range(10**10 + first, 10**10 + first + 11)) for first in (0, 1))
    assert reference(*samples, inputs=inputs).method == ""


def test_outputs_that_share_a_key_with_several_inputs_are_counted_for_each_key():
    def by_key(keys):
        return [record._replace(key=b"customer-%c" % key) for record, key in zip(opaque(len(keys)), keys, strict=True)]

    inputs = [record._replace(key=b"customer-%c" % key) for record, key in zip(INPUTS, b"abab", strict=False)]
    clean = reference(by_key(b"abab"), by_key(b"abab"), inputs=inputs)
    assert clean.method.startswith("by the key,")
    assert len(clean.compare(by_key(b"aaab")).missing) == 1


def test_a_topic_without_a_method_shows_no_difference():
    clean = reference(opaque(3), opaque(4))
    difference = clean.compare([])
    assert clean.method == ""
    assert difference.missing == []
    assert difference.may_depend_on_timing is False
    assert clean.reordered(opaque(3)) == []


def test_all_records_that_no_clean_run_wrote_are_unexpected_and_each_copy_counts_once():
    clean = reference(topic("aab"), topic("aab"), inputs=[])
    difference = clean.compare(topic("aaabxy"))
    assert offsets(difference.twice) == [0]
    assert offsets(difference.unexpected) == [4, 5]
    assert difference.doubt == ""


@pytest.mark.parametrize(
    ("samples", "inputs", "shows_order"),
    [
        ([invoices(NUMBERS), invoices(NUMBERS[::-1])], INPUTS, True),
        ([topic("ab"), topic("ab")], [], True),
        ([topic("ab"), topic("ba")], [], False),
        ([topic("ab", str.encode), topic("ab", str.encode)], [], False),
        ([counts("a3", "a6"), counts("a6")], INPUTS, True),
        ([opaque(12), opaque(12)], INPUTS, False),
        ([opaque(3), opaque(4)], INPUTS, False),
    ],
)
def test_the_order_is_checked_only_if_a_key_has_records_with_a_known_order(samples, inputs, shows_order):
    assert reference(*samples, inputs=inputs).shows_order is shows_order


@pytest.mark.parametrize("inputs", [INPUTS, []])
def test_the_order_is_that_of_the_input_or_else_of_the_clean_runs(inputs):
    clean = reference(invoices(NUMBERS[::-1]), invoices(NUMBERS[::-1]), inputs=inputs)
    pairs = clean.reordered(invoices([NUMBERS[0], 7, NUMBERS[2], NUMBERS[1]]))
    assert [offsets(pair) for pair in pairs] == ([[2, 1]] if inputs else [[11, 9]])


@pytest.mark.parametrize("inputs", [INPUTS, []])
def test_a_dead_letter_replaces_only_the_record_that_it_names(inputs):
    clean = reference(invoices(NUMBERS), invoices(NUMBERS), inputs=inputs)
    difference, letters = clean.compare(invoices(NUMBERS[2:])), invoices([NUMBERS[1], NUMBERS[5]])
    assert clean.divert(difference, letters) == letters[:1]
    assert offsets(difference.missing) == [0]


@pytest.mark.parametrize("stamped", [False, True])
def test_a_large_total_is_not_taken_for_a_timestamp(stamped):
    clean = reference(counts("a1", "a5000000000", stamped=stamped), counts("a5000000000", stamped=stamped))
    assert clean.method == BY_LAST_VALUE
    assert clean.compare(counts("a6000000000", stamped=stamped)).changed


def test_a_duplicate_casts_doubt_on_outputs_that_share_only_a_key_with_their_inputs():
    inputs = [record._replace(key=b"customer-%c" % b"ab"[record.offset % 2]) for record in INPUTS]

    def outputs(inputs):
        return [TopicRecord("out", 0, offset, record.key, noise().encode()) for offset, record in enumerate(inputs)]

    clean = reference(outputs(inputs), outputs(inputs), inputs=inputs)
    assert not clean.compare(outputs(inputs)).doubt
    assert "may hide a loss" in clean.compare(outputs([*inputs, inputs[0]])).doubt


@pytest.mark.parametrize(("written", "changed"), [("a1 b1 a1 b2", 1), ("a2 b1 a1 b2", 0), ("a1 b1 b2", 0)])
def test_a_total_that_falls_back_to_an_earlier_value_is_wrong_although_its_key_has_enough_records(written, changed):
    inputs = [record._replace(key=key) for record, key in zip(INPUTS, [b"a", b"b"] * 2, strict=False)]
    clean = reference(*(counts("a1", "b1", "a2", "b2", stamped=True) for _ in range(2)), inputs=inputs)
    assert clean.method.startswith("by the key")
    assert len(clean.compare(counts(*written.split(), stamped=True)).changed) == changed


def test_a_count_that_starts_again_is_wrong_and_neither_lost_nor_repeated():
    clean = reference(*(counts("a1", "a2", "a3", "a4") for _ in range(2)), inputs=INPUTS[:4])
    difference = clean.compare(counts("a1", "a2", "a1", "a2"))
    assert (len(difference.changed), difference.missing, difference.twice) == (1, [], [])


def test_each_part_of_a_record_has_fields_and_need_not_be_valid_unicode():
    record = TopicRecord("out", 0, 0, b"key", b'{"name": "\\ud800"}', (("trace", b"1"),))
    expected = {"key ": b"key", "field name": b"?", "header trace": b"1"}
    assert {name: text for (name, how), text in fields(record) if how == "exact"} == expected


def test_a_single_clean_run_without_input_is_a_reference_whose_records_are_no_inputs():
    clean = reference(invoices(NUMBERS, random=True), inputs=[], id_field="order")
    difference = clean.compare(invoices(NUMBERS[1:], random=True))
    assert offsets(difference.missing) == [0]
    assert difference.outputs == {}


@pytest.mark.parametrize(
    ("first", "second", "written", "is_doubtful"),
    [
        ("wxyz", "wxyz", "wxyzw", False),
        ("wxyx", "wxyx", "wxyxw", True),
        ("wxyz", "wxyv", "wxyzw", True),
    ],
)
def test_duplicates_among_counted_outputs_hide_no_loss_if_each_has_its_own_content(first, second, written, is_doubtful):
    def outputs(names):
        return topic((f"{name} {uuid.uuid4()}" for name in names), lambda text: b"anna" if text[0] in "wy" else b"bert")

    inputs = [record._replace(key=key) for record, key in zip(INPUTS, [b"anna", b"bert"] * 2, strict=False)]
    clean = reference(outputs(first), outputs(second), inputs=inputs)
    assert bool(clean.compare(outputs(written)).doubt) is is_doubtful
    assert clean.compare(outputs("wxwwz")).changed or clean.compare(outputs("wxwwz")).doubt


@pytest.mark.parametrize(
    ("records", "inputs", "is_doubtful"), [(24, INPUTS, False), (25, INPUTS, True), (25, [], False)]
)
def test_counting_proves_nothing_if_some_records_belong_to_no_input(records, inputs, is_doubtful):
    clean = reference(opaque(records), opaque(records), inputs=inputs)
    assert bool(clean.compare(opaque(records)).doubt) is is_doubtful


def test_clean_runs_with_different_numbers_of_unrelated_records_cannot_be_counted():
    assert reference(topic("zyx"), topic("abcd"), inputs=[]).method == ""


def test_an_output_that_belongs_to_no_input_has_no_place_in_the_order_of_the_inputs():
    written = invoices([7, *NUMBERS])
    assert reference(written, written).reordered(written) == []


def test_one_output_for_each_input_is_no_aggregate_although_all_have_one_key():
    def events(names):
        return topic(({"event": name, "id": str(uuid.uuid4())} for name in names), lambda _: b"shop")

    clean = reference(events("ghijklmnopqr"), events("ghijklmnopqr"))
    assert offsets(clean.compare(events("ghhjklmnopqr")).missing) == [2]


def totals(*rows):
    """Return the outputs for the orders with these indexes, each with a total and a field that always differs."""
    return topic({"order": NUMBERS[index], "total": total, "host": noise()} for index, total in rows)


@pytest.mark.parametrize(("copy", "changed"), [(70, []), (90, []), (140, [(2, 0)])])
def test_a_copy_may_repeat_any_result_of_the_clean_runs_but_no_other(copy, changed):
    clean = reference(totals((0, 70), (1, 90)), totals((0, 70), (1, 90)), inputs=INPUTS[:2])
    difference = clean.compare(totals((0, 70), (1, 90), (0, copy)))
    assert [tuple(offsets(pair)) for pair in difference.changed] == changed


def test_the_wrong_one_of_several_outputs_is_named():
    rows = [(0, 10), (0, 30), (1, 50), (1, 70)]
    difference = reference(totals(*rows), totals(*rows), inputs=INPUTS[:2]).compare(totals((0, 11), *rows[1:]))
    assert [tuple(offsets(pair)) for pair in difference.changed] == [(0, 0)]
    assert difference.is_counted is False


def test_the_content_of_an_output_that_belongs_to_no_input_is_not_compared():
    def outputs(version):
        return invoices(NUMBERS) + topic([{"started": version}])

    assert reference(outputs("v1"), outputs("v1")).compare(outputs("v2")).changed == []


@pytest.mark.parametrize("separator", ",; |")
def test_a_word_that_always_differs_does_not_hide_the_other_words(separator):
    def lines(price):
        texts = (separator.join([str(number), noise(), str(price * number), "EUR"]) for number in NUMBERS)
        return [TopicRecord("out", 0, offset, None, text.encode()) for offset, text in enumerate(texts)]

    assert len(reference(lines(3), lines(3)).compare(lines(4)).changed) == 12


@pytest.mark.parametrize(
    ("text", "changed"),
    [
        (lambda order, factor: f"{order} {noise()} {factor * order * 10**6}", 12),
        (lambda order, factor: f"{order} {noise()} {factor * order}@{time.time()}", 12),
        (lambda order, factor: f"{order} {noise()}" + (" paid" if factor == 3 else ""), 12),
    ],
)
def test_a_word_is_compared_with_and_without_its_long_numbers(text, changed):
    def lines(factor):
        return [
            TopicRecord("out", 0, offset, None, text(order, factor).encode()) for offset, order in enumerate(NUMBERS)
        ]

    assert len(reference(lines(3), lines(3)).compare(lines(4)).changed) == changed


def test_with_an_id_field_a_copy_must_not_replace_another_output():
    rows = [(0, 10), (0, 30), (1, 50), (1, 70)]
    clean = reference(totals(*rows), totals(*rows), inputs=INPUTS[:2], id_field="order")
    assert offsets(old for _, old in clean.compare(totals(rows[0], rows[0], *rows[2:])).changed) == [1]


def test_a_filter_whose_outputs_have_no_identifier_is_not_taken_for_an_aggregate():
    clean = reference(counts("a1", "a2", "a3", stamped=True), counts("a1", "a2", "a3", stamped=True))
    assert clean.method == "by key and value, without timestamps and random ids"
    assert offsets(clean.compare(counts("a1", "a3", stamped=True)).missing) == [1]


@pytest.mark.parametrize(("events", "missing"), [("xyz", [1]), ("xxz", [])])
def test_outputs_without_a_key_are_compared_if_their_content_tells_them_apart(events, missing):
    def outputs(names):
        return topic({"event": name, "at": time.time()} for name in names)

    assert offsets(reference(outputs(events), outputs(events)).compare(outputs("xz")).missing) == missing


def test_a_header_is_compared_if_it_depends_on_the_input():
    def outputs(price, attempt):
        headers = [(("total", b"%d" % (price * number)), ("attempt", b"%d" % attempt)) for number in NUMBERS]
        return [record._replace(key=b"k", headers=its) for record, its in zip(invoices(NUMBERS), headers, strict=True)]

    clean = reference(outputs(3, 1), outputs(3, 1))
    assert [len(clean.compare(run).changed) for run in (outputs(3, 2), outputs(4, 1))] == [0, 12]


@pytest.mark.parametrize(("key", "rate", "changed"), [(b"a", 2, []), (b"a", None, [0]), (None, 1, [0])])
def test_a_constant_of_1_may_grow_but_not_vanish_and_a_key_must_stay(key, rate, changed):
    def outputs(key=b"a", rate=1):
        rows = topic({"order": n, "rate": rate if n == NUMBERS[0] else 1, "at": noise()} for n in NUMBERS)
        return [record._replace(key=its) for record, its in zip(rows, [key, *[b"a", b"b"] * 6], strict=False)]

    assert [new.offset for new, _ in reference(outputs(), outputs()).compare(outputs(key, rate)).changed] == changed


@pytest.mark.parametrize(("id_field", "changed"), [(None, 1), ("order", 0)])
def test_the_last_value_of_a_key_is_not_compared_if_the_user_names_an_identifier(id_field, changed):
    def outputs(resumed):
        return topic(({"order": n, "resumed": resumed, "at": noise()} for n in NUMBERS), lambda _: b"anna")

    assert len(reference(outputs(0), outputs(0), id_field=id_field).compare(outputs(1)).changed) == changed
