"""Compares all that is said about recorded clusters with the transcripts beside them, and checks the invariants.

A transcript has the conditions after each command, the gaps in the witness's writes, each timeline, the captions,
and every number in the reports and metrics of the faults.
Set `TRANSCRIPTS=write` to regenerate them, and read the difference. `record_transcripts.py` makes the recordings.
"""

import os
import textwrap

import pytest

from brokerdemo.cluster.health import lines_of
from brokerdemo.dashboard.recording import Recording
from brokerdemo.faults.kinds import kind_of
from brokerdemo.observe.metrics import of_fault, of_moments
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.remedies import timers
from brokerdemo.observe.statements import conditions
from brokerdemo.observe.statements.types import FaultActive, MovesDue
from tests.brokerdemo.observe.example_events import TRANSCRIPTS, load
from tests.brokerdemo.observe.recorded import text_of

LATE_NS = 30_000_000

pytestmark = pytest.mark.parametrize("name", sorted(path.name.split(".")[0] for path in TRANSCRIPTS.glob("*.xz")))


def conditions_of(state, now_ns):
    yield from (FaultActive(fault) for fault in state.faults.values() if kind_of(fault).part)
    for select in (conditions.of_processes, conditions.offline, conditions.unwritable, conditions.under_replicated):
        yield from select(state)
    for broker, moves in timers(state, now_ns).items():
        yield MovesDue(broker, (moves.due_ns - now_ns) / 1e6, moves.reason == "broker_lost")
    yield from conditions.moving(state)


def transcript_of(recording):
    events, model, t0 = recording["events"], ClusterModel(), recording["steps"][0][1]
    pending, ended = list(reversed(events)), recording["steps"][-1][2]
    yield f"$ brokerdemo up {recording['options']}"
    for command, began, shown in recording["steps"]:
        while pending and pending[-1]["t_ns"] / 1e9 < shown:
            model.apply(pending.pop())
        yield f"[{began - t0:4.1f} s] $ {command}"
        yield from (
            f"[{shown - t0:4.1f} s]   {line}" for line in lines_of(conditions_of(model.state, round(shown * 1e9)))
        )
    yield "\nThe witness got no acknowledgement:"
    for name, gaps in recording["gaps"].items():
        periods = [f"{began - t0:.1f} to {min(until, ended) - t0:.1f} s" for began, until in gaps]
        yield f"  {name}  {', '.join(periods) or '-'}"
    model, page = ClusterModel(events), Recording(events)
    model.now_ns = round(ended * 1e9)
    for name, replay in page.replays().items():
        if name not in model.faults:
            continue
        fault, verdict = model.fault(name), page.values[f"fault {name}"]["verdict"]
        if fault is fault.incident[0]:
            yield f"\n$ brokerdemo timeline {name}    # it began at {fault.t0_ns / 1e9 - t0:.1f} s"
            yield text_of(model, name)
        yield f"\nThe replay of {name}: {verdict['title']} {verdict['detail']}".rstrip()
        for step in (step for step in replay["steps"] if step["title"]):
            yield f"{step['ms']:8.0f} ms  {step['title']} {step['detail']}".rstrip()
    for name, stop in model.stops.items():
        if stop is stop.incident[0]:
            yield f"\n$ brokerdemo timeline {name}    # it began at {stop.t0_ns / 1e9 - t0:.1f} s"
            yield text_of(model, name)
    for name, fault in model.faults.items():
        report = model.report(fault)
        measured = {key: value for key, value in report.items() if key not in fault.injected and key != "moved"}
        figures = " ".join(numbers_in(measured | of_fault(report) | of_moments(report)))
        yield "\n" + textwrap.fill(f"The figures of {name}: {figures}", 120, subsequent_indent="  ")


def numbers_in(value, path=""):
    if isinstance(value, dict | list | tuple):
        for key, inner in value.items() if isinstance(value, dict) else enumerate(value):
            yield from numbers_in(inner, f"{path}.{key}")
    elif type(value) in (int, float):
        yield f"{path[1:]}={value:.0f}"


def test_the_transcript_is_unchanged(name):
    path, text = TRANSCRIPTS / f"{name}.txt", "\n".join(transcript_of(load(name))) + "\n"
    if os.environ.get("TRANSCRIPTS") == "write":
        path.write_text(text, encoding="utf-8")
    assert text == path.read_text(encoding="utf-8")


def delayed(events, source):
    """Return the events in the order in which they would have arrived if those of one process were late."""
    arrivals, arrived_ns = [], 0
    for event in events:
        arrived_ns = max(arrived_ns, event["t_ns"])
        arrivals.append((arrived_ns + LATE_NS * (event["source"] == source), event))
    return [event for _, event in sorted(arrivals, key=lambda arrival: arrival[0])]


def final_state(events):
    """Apply the events, assert the invariants of `observe.model` after each, and return what the znodes hold."""
    model, earlier = ClusterModel(), {}
    for event in events:
        update = model.apply(event)
        assert all(change.evidence is event for change in update.changes)
        for fault in model.faults.values():
            stages, moments = fault.failover.stages, fault.moments
            reached = list(filter(None, stages))
            assert reached == sorted(reached), (fault.id, event)
            assert moments.replicated_ns is None or moments.writable_ns <= moments.replicated_ns
            times = stages._asdict() | {"writable": moments.writable_ns, "replicated": moments.replicated_ns}
            for step, t_ns in times.items():
                if (fault.id, step) in earlier:
                    earlier_ns, was_final = earlier[fault.id, step]
                    assert 0 <= earlier_ns - t_ns <= (0 if was_final else 3 * LATE_NS), (fault.id, step, event)
                if t_ns not in (None, fault.t0_ns) and (step != "reassigned" or fault.recovered):
                    earlier[fault.id, step] = t_ns, step not in stages._fields or (fault.recovered and fault.settled)
    partitions = {
        key: (partition.leader, partition.leader_epoch, set(partition.isr), partition.replicas)
        for key, partition in model.state.partitions.items()
    }
    return model.state.controller, {number: broker.epoch for number, broker in model.state.brokers.items()}, partitions


@pytest.mark.long_except(10)
def test_the_invariants_hold_even_if_the_events_of_one_process_are_late(name):
    events = load(name)["events"]
    expected = final_state(events)
    for source in sorted({event["source"] for event in events} - {"supervisor", "znodes"}):  # these are the receiver
        assert final_state(delayed(events, source)) == expected, source
