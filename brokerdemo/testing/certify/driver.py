"""What a run asks of its driver, and what both drivers take from the requests to explain the findings."""

import json
from collections.abc import Sequence
from typing import Protocol

from brokerdemo.common.errors import ClusterError
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.faults.kinds import Kill, kind_of
from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.kafka.client import real_time as time
from brokerdemo.testing.certify.deployment import Deployment
from brokerdemo.testing.certify.faults import FAULTS, OUTAGES, Used
from brokerdemo.testing.certify.outcome import Outcome
from brokerdemo.testing.judge.advice import advise, portability_warnings
from brokerdemo.testing.judge.advice_on_waits import Event
from brokerdemo.testing.judge.findings import Findings
from brokerdemo.testing.judge.known_bugs import stalled_transaction
from brokerdemo.testing.judge.outages import ProgramInOutage, advise_on_full_buffer, advise_on_outage
from brokerdemo.testing.judge.suggestion import Advice


class Driver(Protocol):
    """Tells a run when the program is at work, and asks the judge. Each wait also ends when the program exits."""

    async def await_start(self) -> bool:
        """Wait until a program that was just started is at work, and return whether it is."""

    def did_nothing(self) -> ClusterError:
        """Return the error for a program that has not got to work."""

    async def warm_up(self) -> None:
        """Wait until the program has shown what it does without a fault."""

    async def used(self) -> Used:
        """Return the partitions and the coordinator at which a fault is to aim."""

    async def await_new_leaders(self, used: Used) -> None:
        """Wait until the program has followed the leaders that were moved before a fault."""

    def lack_of_traffic(self, began_ns: int) -> str:
        """Return why the failover since `began_ns` has met no input, or ""."""

    async def await_failover(self, within_s: float) -> None:
        """Wait until the program works with the new leaders. Its next commit may take much longer."""

    async def await_resumption(self, within_s: float) -> list[str]:
        """Wait until the program resumes its work. If it neither does nor exits, return what it has not resumed."""

    async def conclude(self, outcome: Outcome, used: Used, since: int) -> None:
        """Add the findings and the advice for a fault. `since` is the cluster's last event before the fault."""

    async def drain_input(self) -> None:
        """Let the program finish its input after the last fault. Start it first if `stop_program` has ended it."""


def relays_in_use(deployment: Deployment) -> list[TopicPartition]:
    """Return the partition that the program has last written, of each topic of its own that it has also read."""
    history = deployment.history
    latest = {batch.partition.topic: batch.partition for batch in history.writes.batches}
    return [latest[topic] for topic in sorted(deployment.relay_topics & history.reads.topics)]


async def save_events(deployment: Deployment, since: int) -> Sequence[Event]:
    """Append the cluster's new events to the run's directory, and return them."""
    events = await deployment.cluster.events(since=since)
    with (deployment.directory / "events.ndjson").open("a", encoding="utf-8") as file:
        file.writelines(json.dumps(event) + "\n" for event in events)
    return events


def explain(deployment: Deployment, outcome: Outcome, events: Sequence[Event]) -> None:
    """Add the means to advise on the findings, a known bug that explains a stall, and the warnings about Kafka."""
    history, conduct = deployment.history, outcome.conduct
    on_buffer = advise_on_full_buffer(history, conduct.last_output) if conduct.ended else None
    if on_buffer:
        history.stopped_ns = time.monotonic_ns()  # its exit has ended its pending writes, and no timeout
    conduct.client_bug = stalled_transaction(history) if conduct.not_resumed else ""
    has_broken_down = FAULTS[outcome.fault].hits_brokers and conduct.has_broken_down and not conduct.client_bug
    outage = _outage(deployment, outcome.fault, events) if has_broken_down else None
    on_outage, of_this_fault = outage and advise_on_outage(outage), history.of_this_fault()

    def advise_on(findings: Findings) -> list[Advice]:
        advice = [*filter(None, [on_buffer]), *advise(findings, of_this_fault, events)]
        is_new = on_outage and on_outage.setting not in (given.setting for given in advice)
        return [on_outage, *advice] if on_outage and is_new else advice

    outcome.advise, outcome.activity = advise_on, history.waits.activity
    outcome.warnings = portability_warnings(history)


def missed_weak_write(fault: str, used: Used) -> str:
    """Return a doubt if the fault loses any write with acks=0 or acks=1 that it hits, and the program has such."""
    if fault == "kill_leader_ahead" and used.weakest_write and used.weakest_write.acks != ACKS_ALL:
        return f"it writes with acks={used.weakest_write.acks}, but the fault hit no such write"
    return ""


def _outage(deployment: Deployment, fault: str, events: Sequence[Event]) -> ProgramInOutage | None:
    """Return the slow failover that the program has met in a fault, or None if it has met none."""
    if fault not in OUTAGES and not deployment.options.cluster.fails_over_slowly:
        return None  # a death certificate ends the failover at once
    # A fault that is injected for several topics ends with the injection in which the program exits.
    injections = (event for event in events[::-1] if event["event"] == "fault_injected")
    kill = next((event for event in injections if isinstance(kind_of(event), Kill)), None)
    loss = next((event for event in events[::-1] if event["event"] == "registration_ended"), None)
    if kill is None or loss is None:
        return None
    if deployment.exited_ns is not None and deployment.exited_ns < kill["t_ns"]:
        return None  # the program had ended before the broker did
    return ProgramInOutage(
        history=deployment.history,
        broker=kill["broker"],
        began_ns=kill["t_ns"],
        ended_ns=loss["t_ns"],
        exited_ns=deployment.exited_ns,
        output=deployment.program.excerpt(since=deployment.reported_bytes),
    )
