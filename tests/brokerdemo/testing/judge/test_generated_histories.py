"""The judge on histories whose truth is known, as each of the three tools presents them."""

import json
from collections import Counter
from dataclasses import replace
from functools import cache

import pytest

from brokerdemo.testing.judge import fates
from brokerdemo.testing.judge.expectations import Expectation, OurFeed, Service
from brokerdemo.testing.judge.fates import Kind
from brokerdemo.testing.judge.identifiers import Identifiers
from brokerdemo.testing.judge.judging import judge
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.observation import Control, Observation, Stage
from brokerdemo.testing.judge.reference import Reference
from brokerdemo.testing.judge.verdict import Verdict
from tests.brokerdemo.testing.judge.generated_service import (
    BASELINE_ORDERS,
    FIRST_NUMBER,
    LINES,
    ORDERS,
    GeneratedService,
    Shape,
)

BILLING = (Expectation("invoices", "orders"),)
SEEDS, PARTS = 2100, 3
FAILURES = {Kind.LOST, Kind.AT_RISK, Kind.WRONG}


def order_of(record):
    return int(record.value) - FIRST_NUMBER


def without_faults(shape, orders=ORDERS):
    billed = [order for order in range(orders) if not shape.drops(order)]
    return [TopicRecord("invoices", 0, offset, None, shape.invoice(order)) for offset, order in enumerate(billed)]


def as_watch(run, observation, **promises):
    def id_of(message):
        if message.topic == "invoices":
            return json.loads(message.value)["order"]
        return None if run.shape.drops(order_of(message)) else message.value

    identifiers = Identifiers(lambda: range(0), id_of=id_of) if run.shape.is_filter else None
    return judge(observation, Service(expectations=BILLING, identifiers=identifiers, is_alone=False, **promises))


def as_certify(run, observation, **promises):
    feed = OurFeed(lines=LINES, first_number=FIRST_NUMBER, index_of=order_of)
    service = Service(expectations=BILLING, feed=feed, identifiers=Identifiers(lambda: range(0)), **promises)
    baseline = Stage(run.baseline_ns, run.baseline_ns, recovered_ns=run.baseline_ns)
    observation = replace(
        observation,
        inputs_ns=dict(sorted(observation.inputs_in("orders").items(), key=lambda item: item[1])),
        outputs_ns={record: output.safe_ns for record, output in observation.stored_in("invoices").items()},
        stages=[Stage(0, 0), baseline, Stage(run.now_ns, run.now_ns, "kill_program")],
        is_finished=True,
    )
    control = Control([without_faults(run.shape, BASELINE_ORDERS), without_faults(run.shape)])
    while (findings := judge(observation, service)).needs:
        observation = replace(observation, controls=[*observation.controls, control])
    return findings


@cache
def reference(shape, inputs):
    return Reference("invoices", inputs, [without_faults(shape)] * 2, None, has_check=False)


def as_explore(run, observation, **promises):
    shape = Shape(is_filter=run.shape.is_filter, has_anonymous_outputs=run.shape.has_anonymous_outputs)
    references = [reference(shape, tuple(observation.inputs_in("orders")))]
    is_finished = not any(map(run.would_read, range(ORDERS)))
    return judge(replace(observation, references=references, is_finished=is_finished), Service(**promises))


TOOLS = (as_watch, as_certify, as_explore)


def check(seed):
    """Judge one history as one of the tools does, and return the true fates."""
    run, tool = GeneratedService(seed), TOOLS[seed % len(TOOLS)]
    observation = Observation(history=run.history, logs=run.read_logs(), until_ns=run.now_ns)
    is_counted = run.shape.has_anonymous_outputs
    promises_once = is_counted and seed % 2 == 0
    findings = tool(run, observation, once=promises_once)
    sees_contents = tool is not as_watch and not findings.comparisons[0].sight.uncompared
    truth = {order: run.true_fate(order, sees_contents=sees_contents) for order in range(ORDERS)}
    verdict, story = findings.evidence().verdict, f"seed {seed}, {tool.__name__}, {run.shape}"

    surplus = sum(map(run.invoices_of, truth)) - ORDERS
    if is_counted and surplus == 0 and verdict is Verdict.PASSED:
        # No count can show a loss beside a duplicate.
        assert not promises_once, story
        assert tool is as_explore or "only counted" in next(findings.not_covered()), story
    elif Kind.LOST in truth.values() or run.has_lost_write or (is_counted and surplus > 0):
        assert verdict is not Verdict.PASSED, story
    if not run.has_lost_write and FAILURES.isdisjoint(truth.values()) and all(map(run.shape.drops, run.unprotected)):
        assert (findings.gone, findings.wrong) == ([], []), story
        assert findings.at_risk == [] or (is_counted and Kind.PENDING in truth.values()), story
    if is_counted:
        return truth
    judged = {order_of(fate.trace.record): fate.kind for fate in findings.having(*Kind)}
    for order, kind in truth.items():
        allowed = {kind}
        if kind is Kind.OMITTED and run.would_read(order):
            allowed.add(Kind.PENDING)  # the service has yet to drop it
        if run.shape.has_opaque_relays:  # nothing shows whose copy a record is
            allowed |= {Kind.UNKNOWN} if run.invoices_of(order) else {Kind.PENDING}
            allowed |= {Kind.LOST} if kind is Kind.PENDING and order in run.unprotected else set()
        assert judged[order] in allowed, f"order {order} is {kind}, not {judged[order]}: {story}"
    if not run.shape.has_opaque_relays and not run.has_lost_write:
        is_right = FAILURES.isdisjoint(truth.values()) and not any(map(run.would_read, range(ORDERS)))
        assert (verdict is Verdict.PASSED) >= is_right, story
        assert (verdict is Verdict.PASSED) <= FAILURES.isdisjoint(truth.values()), story
    return truth


@pytest.mark.parametrize("part", [0, *(pytest.param(part, marks=pytest.mark.long) for part in range(1, PARTS))])
def test_no_fate_is_wrong_and_no_lossy_service_passes(part):
    seeds = range(part * SEEDS // PARTS, (part + 1) * SEEDS // PARTS)
    seen = Counter(kind for seed in seeds for kind in set(check(seed).values()))
    assert [kind for kind in Kind if seen[kind] < 10] == [Kind.UNKNOWN], "each true fate occurs often"


@pytest.mark.parametrize("rule", fates.RULES, ids=lambda rule: rule.__name__)
def test_the_histories_need_every_rule(rule, monkeypatch):
    monkeypatch.setattr(fates, "RULES", [other for other in fates.RULES if other is not rule])
    with pytest.raises(AssertionError):
        list(map(check, range(SEEDS)))
