"""`scenario run --dry-run`: says what a run would find on an external cluster, and changes nothing."""

import random
from collections.abc import Iterator, Sequence
from typing import TypedDict

import trio

from brokerdemo.cluster.event_log import EventLog
from brokerdemo.errors import ClusterError
from brokerdemo.external import drill_report, guards
from brokerdemo.external.commands import ExternalOptions
from brokerdemo.external.drill_report import ClusterHealth, Setup
from brokerdemo.external.external_cluster import ExternalCluster
from brokerdemo.external.supervisor import Needs
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.observe.fault_kinds import processes_name
from brokerdemo.observe.model.settings import MIN_ISR

SCHEMA = "brokerdemo.dry_run/1"


class ForeseenStop(TypedDict):
    """The topics that the stop of one broker would block."""

    broker: int
    offline: list[str]
    rejecting: list[str]
    unknown: list[str]
    refused: str | None
    """Why the guards would refuse this stop."""


class DryRun(Setup):
    """The result of a dry run."""

    health: ClusterHealth
    stops: list[ForeseenStop]
    refused: str | None
    """Why the run would not begin."""


async def inspect(options: ExternalOptions, needs: Needs, topics: Sequence[str] = ()) -> DryRun:
    """Read a cluster, and ask the guards about each of its brokers. Raise ClusterError if it cannot be read."""
    async with trio.open_nursery() as nursery:
        cluster = ExternalCluster(options, random.Random(0), EventLog(), nursery)
        try:
            return await _foresee(cluster, needs, topics)
        except ClusterError as error:
            failure = error  # raised outside the nursery, which would wrap it in a group
        finally:
            nursery.cancel_scope.cancel()
    raise failure


async def _foresee(cluster: ExternalCluster, needs: Needs, topics: Sequence[str]) -> DryRun:
    reading = await cluster.inspect()
    health, refused = drill_report.health_of(reading), None
    try:
        cluster.check_fit(needs.brokers, needs.away, needs.controller)
        if refusal := guards.check_quorum(reading, set()):
            raise refusal.error
        await cluster.check_creatable(topics)
    except (ClusterError, KafkaError) as error:
        refused = str(error)
    stops = []
    for broker in health["serving"]:
        offline, rejecting, unknown = guards.blocked_by(reading, {broker})
        refusal = guards.check_stop(reading, {broker}, is_shared=cluster.setup["shared"])
        why = None if refusal is None else refusal.error.what
        stops.append(ForeseenStop(broker=broker, offline=offline, rejecting=rejecting, unknown=unknown, refused=why))
    return {**cluster.setup, "health": health, "stops": stops, "refused": refused}


def refusal_of(result: DryRun) -> str | None:
    """Return why the run, or the first stop that the guards object to, would be refused."""
    return result["refused"] or next((stop["refused"] for stop in result["stops"] if stop["refused"]), None)


def lines(result: DryRun) -> Iterator[str]:
    """Format a dry run."""
    yield "DRY RUN: nothing was changed, and no command was run"
    yield from drill_report.setup_lines(result)
    yield "NOW"
    yield from drill_report.health_lines(result["health"])
    if not result["unseen"]:
        yield f"  the client may read all that the guards need, including every topic's {MIN_ISR}"
    yield "IF ONE BROKER STOPS"
    for stop in result["stops"]:
        kinds = {
            "offline": stop["offline"],
            "rejecting writes with acks=all": stop["rejecting"],
            f"unknown without their {MIN_ISR}": stop["unknown"],
        }
        blocked = "; ".join(f"{kind}: {', '.join(topics)}" for kind, topics in kinds.items() if topics)
        yield f"  broker {stop['broker']:<3} {blocked or 'no visible topic is blocked'}"
    if refused := [stop["broker"] for stop in result["stops"] if stop["refused"]]:
        yield f"  the guards would not stop {processes_name(refused)}"
    if why := refusal_of(result):
        yield f"WOULD BE REFUSED  {why}"
