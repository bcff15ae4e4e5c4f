"""Selects the messages for the sequence diagram of a failed run: the requests around its fault, and the result."""

from collections.abc import Iterator
from dataclasses import replace

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.plurals import some
from brokerdemo.observe.request_diagram import PROGRAM, ROWS_AFTER, request_diagram, request_messages
from brokerdemo.observe.sequence_diagram import Kind, Message
from brokerdemo.testing.explore.planning.destination import DestinationObservations
from brokerdemo.testing.explore.planning.plan import FIRST
from brokerdemo.testing.explore.reports.failure_details import RECORDS_NAMED, affected, symptoms
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.verdicts.outcomes import Outcome
from brokerdemo.testing.explore.zookeeper.tree import shortened

ZOOKEEPER_STEPS_SHOWN = 22
DESTINATION_ROWS_BEFORE = 6
"""How many messages before a fault of the destination are shown: enough for a fetch, a commit and a request."""
_OWN_COMMANDS = ("setup", "feed", "check")


def diagram(outcome: Outcome[Run]) -> list[Message]:
    """Return a sequence diagram of the requests around the fault, followed by the affected records."""
    run = outcome.run
    # The result is a note in the program's column. ZooKeeper diagrams have a column for each instance.
    if run.zookeeper.point:
        program, messages = FIRST, _around_zookeeper_fault(run)
    elif run.destination.trigger:
        program, messages = PROGRAM, _around_destination_fault(run)
    else:
        program, messages = PROGRAM, _around_kafka_fault(run)
    results = [f"{name}: {some(dict.fromkeys(records), RECORDS_NAMED)}" for name, records in affected(outcome)]
    return messages + [Message(program, "", text, Kind.NOTE, marked=True) for text in results or [symptoms(outcome)]]


def _around_zookeeper_fault(run: Run) -> list[Message]:
    """Return the ZooKeeper requests of the instances around the fault, with their UUIDs shortened."""
    steps = run.zookeeper.history.excerpt(ZOOKEEPER_STEPS_SHOWN, run.plan.names)
    return [replace(step, text=shortened(step.text)) for step in steps if step.sender not in _OWN_COMMANDS]


def _around_kafka_fault(run: Run) -> list[Message]:
    """Return the Kafka requests around the fault, with our own actions."""
    requests = list(run.kafka.history.requests)
    if run.kafka.outage.is_planned:
        # In an outage, a client looks for its coordinator twice a second, which would fill the diagram.
        requests = [entry for entry in requests if entry.api != "FindCoordinator" or entry.struck]
    return request_diagram(requests, run.notes, one_program=True)


def _around_destination_fault(run: Run) -> list[Message]:
    """Return the requests to the destination that lead to its fault, and the Kafka requests until the fault ends."""
    destination = run.destination
    assert destination.point is not None
    fault_ms = destination.triggered_ns / NS_PER_MS
    fault = Message("destination", "", f"FAULT: {destination.point.effect}", Kind.NOTE, fault_ms, marked=True)
    messages = [
        *(Message(PROGRAM, "", text, Kind.NOTE, t_ns / NS_PER_MS) for t_ns, text in run.notes),
        *request_messages(entry for entry in run.kafka.history.requests if entry.t_ns <= destination.ended_ns),
        *_exchanges_until_fault(destination),
        fault,
    ]
    # Each of these messages has a time. `or 0`, here and below, is only for the type checker.
    messages.sort(key=lambda message: message.ms or 0)
    at_fault = messages.index(fault)
    shown = messages[max(0, at_fault - DESTINATION_ROWS_BEFORE) : at_fault + ROWS_AFTER]
    # Later requests are left out, but not our own actions and the program's exits, such as the kill after a hold.
    shown += [message for message in messages[at_fault + ROWS_AFTER :] if message.kind is Kind.NOTE]
    while shown[0].kind is Kind.RESPONSE:
        del shown[0]  # start with a request, so that the program's column comes first
    return [replace(message, ms=(message.ms or 0) - fault_ms) for message in shown]


def _exchanges_until_fault(destination: DestinationObservations) -> Iterator[Message]:
    """Yield the requests to the destination from the probe to the fault, each with its reply."""
    assert destination.point is not None
    for request in destination.requests:
        if not request.number or request.sent_ns > destination.triggered_ns:
            continue
        # With `after`, the request arrives and only its reply is dropped, which leaves `replied_ns` at 0.
        is_lost = request is destination.trigger and not destination.point.after
        kind = Kind.LOST if is_lost else Kind.REQUEST
        yield Message(PROGRAM, "destination", f"request {request.number}", kind, request.sent_ns / NS_PER_MS)
        if request.replied_ns:
            yield Message("destination", PROGRAM, "reply", Kind.RESPONSE, request.replied_ns / NS_PER_MS)
