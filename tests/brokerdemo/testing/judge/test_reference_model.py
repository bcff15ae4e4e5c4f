"""A model of services of many shapes: a correct run never fails, and a run with a bug never passes."""

import json
import random
import uuid
from collections import Counter
from typing import NamedTuple

from hypothesis import assume, example, given, settings
from hypothesis import strategies as st

from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reference import Reference
from tests.example_counts import at_most

AMOUNTS = (17, 230, 45, 17, 990)
STAMPS = {
    "none": lambda _: 0,
    "time": lambda rng: 1.7e9 + rng.random(),
    "uuid": lambda rng: str(uuid.UUID(int=rng.getrandbits(128))),
    "duration": lambda rng: rng.randrange(1000, 9999),
}


class Shape(NamedTuple):
    kind: str
    customers: int
    has_id: bool
    has_key: bool
    stamp: str
    is_json: bool


shapes = st.builds(
    Shape,
    st.sampled_from(["fee", "filter", "two events", "total", "total of each batch"]),
    st.sampled_from([3, 12]),
    st.booleans(),
    st.booleans(),
    st.sampled_from(list(STAMPS)),
    st.booleans(),
).filter(lambda shape: shape.has_id or shape.has_key)


def orders(shape):
    return [
        TopicRecord(
            "orders",
            n % shape.customers % 2,
            n,
            b"customer-%c" % (ord("a") + n % shape.customers),
            json.dumps({"id": 100_001 + n, "amount": AMOUNTS[n % len(AMOUNTS)]}).encode(),
        )
        for n in range(12)
    ]


def batches(rng, inputs, first_instalment):
    """Split the inputs as a consumer might fetch them."""
    for part in (inputs[:first_instalment], inputs[first_instalment:]):
        left = sorted(part, key=lambda record: record.partition, reverse=rng.random() < 0.5)
        while left:
            size = rng.randint(1, 6)
            yield left[:size]
            left = left[size:]


def process(shape, batch, totals):
    """Yield the key and the fields of each output of a batch."""
    latest = {}
    for record in batch:
        order = json.loads(record.value)
        totals[record.key] += order["amount"]
        common = {"order": order["id"]} if shape.has_id else {}
        latest[record.key] = common | {"total": totals[record.key]}
        outputs = {
            "fee": [common | {"fee": 3 * order["amount"]}],
            "filter": [common | {"fee": 3 * order["amount"]}] if order["amount"] > 40 else [],
            "two events": [common | {"event": event, "fee": 3 * order["amount"]} for event in ("reserved", "billed")],
            "total": [latest[record.key]],
        }
        yield from ((record.key, fields) for fields in outputs.get(shape.kind, ()))
    if shape.kind == "total of each batch":
        yield from latest.items()


def run(rng, shape, its_batches, fault=""):
    """Return the outputs of a run in which a fault affects the first batch."""
    totals, outputs = Counter(), []
    first, *others = its_batches
    if fault in ("written again", "applied twice"):
        outputs += process(shape, first, totals if fault == "applied twice" else Counter())
    if fault != "lost":
        outputs += process(shape, first, totals)
    if fault == "state lost":
        totals.clear()
    outputs += [output for batch in others for output in process(shape, batch, totals)]
    rows = [(key, fields | {"stamp": STAMPS[shape.stamp](rng)}) for key, fields in outputs]
    texts = [(key, json.dumps(row) if shape.is_json else ",".join(map(str, row.values()))) for key, row in rows]
    return [
        TopicRecord("out", 0, offset, key if shape.has_key else None, text.encode())
        for offset, (key, text) in enumerate(texts)
    ]


def verdict(rng, shape, records):
    """Compare as `explore` does: with two clean runs, and up to two more if the difference may depend on timing."""
    inputs = orders(shape)
    samples = [run(rng, shape, batches(rng, inputs, split)) for split in (6, 11, 12, 1)]
    for count in (2, 3, 4):
        reference = Reference("out", inputs, samples[:count], None, has_check=False)
        if not (difference := reference.compare(records)).may_depend_on_timing:
            break
    return (
        "failed"
        if difference.missing or difference.changed
        else "passed"
        if reference.method and not difference.doubt
        else "doubt"
    )


@settings(max_examples=at_most(60), derandomize=True, deadline=None)
@given(shapes, st.sampled_from(["", "written again"]), st.integers(0, 999))
@example(Shape("total of each batch", 3, True, True, "time", True), "", 7)
def test_regrouped_and_repeated_batches_never_fail(shape, fault, seed):
    rng = random.Random(seed)
    records = run(rng, shape, batches(rng, orders(shape), 6), fault)
    must_pass = shape.has_key if shape.kind == "total of each batch" else shape.has_id
    assert verdict(rng, shape, records) in (
        ["passed"] if must_pass and shape.stamp != "duration" else ["passed", "doubt"]
    )


@settings(max_examples=at_most(60), derandomize=True, deadline=None)
@given(shapes, st.sampled_from(["lost", "applied twice", "state lost"]), st.integers(0, 999))
@example(Shape("total", 12, True, True, "time", True), "applied twice", 0)
@example(Shape("total", 3, True, False, "duration", False), "state lost", 0)
@example(Shape("total", 3, False, True, "duration", True), "state lost", 0)
@example(Shape("filter", 3, False, True, "uuid", True), "lost", 0)
def test_a_lost_batch_and_a_wrong_total_never_pass(shape, fault, seed):
    rng = random.Random(seed)
    its_batches = list(batches(rng, orders(shape), 6))
    assume(list(process(shape, its_batches[0], Counter())))
    assume(fault == "lost" or "total" in shape.kind)
    assume(fault != "state lost" or shape.customers < 12)
    assert verdict(rng, shape, run(rng, shape, its_batches, fault)) != "passed"
