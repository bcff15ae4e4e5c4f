"""Tests that outputs are matched to inputs by a real identifier, and not by values that agree by chance."""

import json
import random
import uuid

import pytest

from brokerdemo.kafka.record_batch import Record
from brokerdemo.testing.judge.matching import Matcher, TopicRecord, UnknownFieldError
from tests.brokerdemo.testing.judge.matches import match, unanswered

LOST, TWICE = [7, 8, 40], [3, 20, 21, 22]
PROCESSED = sorted(n for n in [*range(60), *TWICE] if n not in LOST)


def topic(name, rows):
    """Build the records of a topic. A row is a value or a (key, value) pair; non-string values become JSON."""
    rows = [row if isinstance(row, tuple) else (None, row) for row in rows]
    return [
        TopicRecord(
            name, 0, offset, key and key.encode(), (text if isinstance(text, str) else json.dumps(text)).encode()
        )
        for offset, (key, text) in enumerate(rows)
    ]


def noise():
    return {
        "at": 1.8e9 + random.random(),
        "id": str(uuid.UUID(int=random.getrandbits(128), version=4)),
        "price": random.randrange(60),
    }


@pytest.mark.parametrize(
    ("order", "invoice", "method"),
    [
        (str, str, "by the value"),
        (str, "invoice {} of 2".format, "word 2 in the value of the output"),
        (str, "INV-{:05}".format, "number 1 in the value of the output"),
        ("order-{}".format, "ORDER-{} is paid".format, "word 1 in the value of the output"),
        ("order-{}".format, lambda n: "1 " * (n % 5) + f"order-{n}", "any word in the value"),
        (str, lambda n: {"for": n, **noise()}, "the JSON field 'for' of the output"),
        (lambda n: {"id": n, "count": 2}, lambda n: {"order": n, "count": 2}, "the JSON field 'order' of the output"),
        (lambda n: {"id": n}, lambda n: {"for": {"id": n}, **noise()}, "the JSON field 'for.id' of the output"),
        (lambda n: {"id": n}, lambda n: f'billed {{"id": {n}}}', "the JSON field 'id' of the input"),
        (lambda n: (f"c{n % 3}", {"id": n}), lambda n: (f"c{n % 3}", {"id": n}), "by the JSON field 'id'"),
        (lambda n: (f"k{n}", "paid"), lambda n: (f"k{n}", noise()), "by the key"),
        (str, lambda n: f" [{n}]", "the JSON field '' of the output"),
        ("n{}".format, lambda n: "x " * 23 + f"n{n}", "word 24 in the value of the output"),
        ("n{}".format, lambda n: "0 " * 24 + f"n{n}", "any word in the value of the output"),
        (str, lambda n: {f"field{n % 5}": n, "state": "paid"}, "any word in the value of the output"),
        (str, "{{broken {}".format, "word 2 in the value of the output"),
        (str, lambda n: ("x " * (n % 5) + str(n), "paid"), "any word in the key"),
    ],
)
def test_lost_and_repeated_inputs_are_named(order, invoice, method):
    random.seed(1)
    matching = match(topic("orders", map(order, range(60))), topic("invoices", map(invoice, PROCESSED)))
    assert [record.offset for record in unanswered(matching)] == LOST
    assert sorted(inputs[0].offset for inputs, outputs in matching.matches if len(outputs) > len(inputs)) == TWICE
    assert method in matching.method
    assert matching.only_counted is False
    assert "can hide" not in matching.method


def test_a_counter_is_not_mistaken_for_the_identifier():
    orders = topic("orders", ({"id": n} for n in range(60)))
    invoices = topic("invoices", ({"id": number, "order_id": n} for number, n in enumerate(PROCESSED)))
    assert [record.offset for record in unanswered(match(orders, invoices))] == LOST


@pytest.mark.parametrize(
    "note", [lambda n: "abcdefg"[n % 7], lambda n: "x " * 30 + ("" if n % 3 else "abcdefg"[n % 7])]
)
def test_a_counter_loses_to_the_identifier_whose_records_have_other_words_in_common(note):
    orders = topic("orders", ({"id": n, "by": note(n)} for n in range(60)))
    invoices = topic("invoices", ({"no": index, "for": n, "to": f"x {note(n)}"} for index, n in enumerate(PROCESSED)))
    assert [record.offset for record in unanswered(match(orders, invoices))] == LOST


def test_the_user_names_the_field():
    orders = topic("orders", ({"id": n} for n in range(60)))
    invoices = topic("invoices", ({"id": number, "ref": {"to": n}} for number, n in enumerate(PROCESSED)))
    assert [record.offset for record in unanswered(match(orders, invoices, "ref.to"))] == LOST
    with pytest.raises(UnknownFieldError, match=r"no JSON field 'reff' .* orders and invoices"):
        match(orders[:1], invoices[:1], "reff")


def test_one_output_may_cover_several_inputs():
    matching = match(
        topic("orders", map(str, range(6))), topic("invoices", [{"orders": [0, 1, 2]}, {"orders": [4, 5]}])
    )
    assert [str(record) for record in unanswered(matching)] == ["orders/0 offset 3"]
    assert matching.method.endswith(" and the JSON field 'orders' of the output")


def test_repeated_keys_are_counted_for_each_key():
    matching = match(topic("orders", [(key, "x") for key in "abab"]), topic("invoices", [(key, "y") for key in "aaab"]))
    assert [str(record) for record in unanswered(matching)] == ["orders/0 offset 3 key 'b'"]


def test_unrelated_outputs_are_counted_and_the_method_says_so():
    random.seed(1)
    matching = match(topic("orders", map(str, range(60))), topic("invoices", (noise() for _ in range(58))))
    assert matching.only_counted is True
    assert len(unanswered(matching)) == 2
    assert "counting" in matching.method


@pytest.mark.parametrize("form", ["{:016x}ffffffffffffffff", "{:08x}-ffff-4fff-8fff-ffffffffffff"])
def test_the_digits_within_a_random_id_identify_nothing_but_the_whole_id_does(form):
    ids = [form.format(int(f"a{number}", 16)) for number in range(60)]
    assert match(topic("orders", map(str, range(60))), topic("invoices", ids)).only_counted
    matching = match(topic("orders", ids), topic("invoices", (f"INV-{ids[number]}" for number in PROCESSED)))
    assert [record.offset for record in unanswered(matching)] == LOST


def test_without_outputs_every_input_is_missing():
    orders = topic("orders", "abc")
    assert unanswered(match(orders, [])) == orders
    assert match(orders, [], "id").method[:10] == "by nothing"


def test_a_header_may_hold_the_identifier_and_values_need_not_be_text():
    def stored(name, value, header):
        return [TopicRecord.of(name, 0, Record(value(n), None, 0, headers=header(n), offset=n)) for n in range(9)]

    orders = stored("orders", b"%d".__mod__, lambda _: [])
    invoices = stored("invoices", lambda _: b"\xff", lambda n: [("order", b"%d" % n)])
    assert match(orders, invoices).method.endswith("the header 'order' of the output")
    assert orders[0].as_json()["key"] is None
    traces = stored("invoices", lambda _: b"paid", lambda n: [(f"trace{n % 5}", b"%d" % n)])
    assert match(orders, traces).only_counted, "a header counts only at a fixed place"


@pytest.mark.parametrize(
    ("order", "invoice", "chosen"),
    [
        (str, lambda n: {"count": n, "order_no": n}, "'order_no' of the output"),
        (lambda n: {"ref": n}, lambda n: {"count": n, "ref": n}, "by the JSON field 'ref'."),
        (str, lambda n: {"text": f"no {n}", "for": n}, "and the JSON field 'for' of the output"),
        (lambda n: {"text": f"no {n}", "id": n}, str, "by the JSON field 'id' of the input"),
        (lambda n: {"lot": min(n, 15), "id": n}, lambda n: {"lot": min(n, 15), "for": n}, "'id' of the input"),
        (lambda n: {"lot": n // 2, "id": n}, lambda n: {"lot": n // 2, "for": n if n < 18 else "x"}, "'for' of the"),
        (lambda n: {"lot": n // 2, "id": n}, lambda n: {"lot": n // 2, "for": n if n < 17 else "x"}, "field 'lot'"),
    ],
)
def test_the_most_plausible_of_several_identifiers_is_chosen(order, invoice, chosen):
    matching = match(topic("_Orders-3f2a", map(order, range(20))), topic("invoices", map(invoice, range(20))))
    assert chosen in f"{matching.method}."


@pytest.mark.parametrize(
    ("orders", "invoices", "is_tied"),
    [
        (["a"], ["for a"], True),
        (["a", "a"], ["a", "a"], False),
        ([{"id": n % 3} for n in range(12)], [{"id": n % 3} for n in range(12)], True),
        ([{"id": n % 3} for n in range(12)], [{"of": n % 3} for n in range(12)], False),
        ([{"id": n % 20} for n in range(60)], [{"of": n % 20} for n in range(60)], True),
        ([{"id": n % 6} for n in range(12)], [{"of": n % 6} for n in range(12)], False),
        ([str(n % 3) for n in range(12)], [{"of": n % 3} for n in range(12)], True),
        ([(str(n % 3), "x") for n in range(12)], [{"of": n % 3} for n in range(12)], True),
        ([f"x {n % 3}" for n in range(12)], [f"y {n % 3}" for n in range(12)], False),
        ([{"id": "a"}, {"id": "b"}, *[{}] * 4], [{"id": "a"}, {"id": "b"}], True),
        ([{"id": "a"}, {"id": "b"}, *[{}] * 5], [{"id": "a"}, {"id": "b"}], False),
        (list("ab"), list("ab" * 20), True),
        (list("ab"), list("ab" * 21), False),
        (list("abcd"), list("ax"), True),
        (list("abcd"), list("abxyz"), False),
        (list("abcd"), list("abcwxyz"), True),
        (list("abcdef"), list("fedcba"), True),
        (list("abcdef"), [list("abcdef")], True),
        (list("abcdef"), [{"of": letter} for letter in "fedcba"], False),
        (list("abcde"), [{"of": letter} for letter in "edcba"], True),
        (list("abcdef"), [{"of": letter} for letter in "cbadef"], True),
        ([letter * 5 for letter in "abcdef"], [{"of": letter * 5} for letter in "fedcba"], False),
        ([letter * 6 for letter in "abcdef"], [{"of": letter * 6} for letter in "fedcba"], True),
    ],
)
def test_values_that_may_agree_by_chance_are_no_identifier(orders, invoices, is_tied):
    assert match(topic("orders", orders), topic("invoices", invoices)).only_counted is not is_tied


@pytest.mark.parametrize(("distinct", "chosen"), [(24, "order"), (20, "no")])
def test_a_field_with_the_name_of_the_topic_is_preferred_if_it_is_nearly_unique(distinct, chosen):
    rows = [{"no": 100 + n, "order": n % distinct} for n in range(25)]
    assert match(topic("orders", rows), topic("invoices", rows)).method == f"by the JSON field {chosen!r}"


@pytest.mark.parametrize(("distinct", "chosen"), [(6, "order"), (5, "no")])
def test_a_field_is_no_identifier_if_another_one_names_more_than_twice_as_many_inputs(distinct, chosen):
    invoices = topic("invoices", ({"no": n, "order": n % distinct} for n in range(12)))
    assert match(topic("orders", map(str, range(12))), invoices).method.endswith(f"{chosen!r} of the output")


def test_an_input_without_the_identifier_gets_the_outputs_that_match_no_other():
    orders = topic("orders", [{"id": 1}, {"id": 2}, {"ping": True}])
    matching = match(orders, topic("invoices", [{"id": 1}, {"id": 2}, "pong"]))
    assert unanswered(matching) == []
    assert len(matching.matches) == 3


def test_a_long_key_is_cut_when_a_record_is_named():
    assert str(record := TopicRecord("orders", 0, 1)) == "orders/0 offset 1"
    assert record.value is None
    assert str(TopicRecord("orders", 0, 1, b"k" * 99)).endswith(f" '{'k' * 40}'")


def test_a_dead_letter_goes_to_an_input_that_lacks_an_output():
    orders = topic("orders", [(key, number) for key, number in zip("abab", "1234", strict=True)])
    matching = match(orders, topic("invoices", "124"))
    matching.add(match(orders, topic("rejected", [("a", "x"), ("b", "x")])))
    assert [len(match.outputs) for match in matching.matches] == [1, 2, 1, 1]


def test_a_settled_identifier_is_kept_and_reconsidered_only_once():
    matcher, orders = Matcher(), topic("orders", "abc")
    method = matcher.match(orders, orders).method
    assert not matcher.reconsider()
    matcher.settle()
    assert matcher.match(orders, topic("invoices", [{"of": "a"}])).method == method
    assert matcher.reconsider()
    matcher.settle()
    assert not matcher.reconsider()
