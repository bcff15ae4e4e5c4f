"""The command `reassign status`: the moves in progress, their throttles, and when they end or why they do not."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from math import inf
from typing import NamedTuple

from brokerdemo.cli import kafka_admin, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.reassign_progress import Gauge, Moving, hindrances
from brokerdemo.cli.reassign_throttle import rates_of
from brokerdemo.common.copy_progress import Copy, Progress, amounts_of, describe, readable_bytes
from brokerdemo.common.durations import clock
from brokerdemo.common.events import partition_name
from brokerdemo.common.plurals import some
from brokerdemo.common.suggestions import suggest
from brokerdemo.kafka.api.metadata import MetadataResponsePartition
from brokerdemo.kafka.api.reassignments import OngoingPartitionReassignment
from brokerdemo.kafka.client.admin import AdminClient


class _Outlook(NamedTuple):
    """`throttles` has the rate of each throttled partition, and `waits` says why moves do not advance."""

    moving: Moving
    progress: Progress | None = None
    throttles: Mapping[str, int] = frozendict()
    waits: Sequence[str] = ()
    left_s: float | None = None


def status(bootstrap: opt.Bootstrap = "", client_config: opt.ClientConfig = "", as_json: opt.Json = False) -> None:
    """List the reassignments in progress.

    Shows their copies and throttles, and the remaining time or the reason why a move does not advance.
    """

    async def work(admin: AdminClient) -> _Outlook:
        return await _read(admin, Gauge(admin, is_local=not bootstrap and not client_config))

    outlook = kafka_admin.ask(bootstrap, client_config, "the moves cannot be listed", suggest("status"), work)
    if as_json:
        partitions = [
            {
                "topic": topic,
                "partition": partition,
                "replicas": move.replicas,
                "adding": move.adding_replicas,
                "removing": move.removing_replicas,
                "throttle": outlook.throttles.get(partition_name(topic, partition)),
            }
            for (topic, partition), move in outlook.moving.items()
        ]
        shown = {"copying": outlook.progress, "left_s": outlook.left_s, "waits": outlook.waits}
        screen.emit({"partitions": partitions, **shown}, schema="brokerdemo.reassign/1")
    elif outlook.moving:
        _print(outlook)
    else:
        screen.say("no reassignments in progress")


async def _read(admin: AdminClient, gauge: Gauge) -> _Outlook:
    if not (moving := await admin.moving()):
        return _Outlook(moving)
    progress = await gauge.read_with_rates(moving)
    metadata, partitions = await admin.cluster()
    live = {broker.node_id for broker in metadata.brokers}
    throttles = await rates_of(admin, moving, {where: row.leader_id for where, row in partitions.items()}, live)
    obstacle, waits = hindrances(moving) if gauge.has_supervisor else (None, [])

    reasons = {
        partition_name(*key): _wait_of(partitions[key], moving[key], live) for key in moving if key in partitions
    }
    copies = [copy for copy in (progress["copies"] if progress else ()) if not reasons.get(copy["partition"])]
    left_s, hopeless = _forecast(copies, throttles)
    names = defaultdict(list)
    for name, reason in (reasons | hopeless).items():
        names[reason].append(name)
    names.pop("", None)
    waits += [f"not advancing: {some(partitions)}, because {reason}" for reason, partitions in names.items()]
    waits += [str(obstacle)] if obstacle else []
    return _Outlook(moving, progress, throttles, waits, None if waits else left_s)


def _wait_of(partition: MetadataResponsePartition, move: OngoingPartitionReassignment, live: set[int]) -> str:
    """Return what a move waits for besides its copies, or an empty string."""
    behind = set(move.replicas) - {*move.removing_replicas, *partition.isr_nodes}
    copying = behind.intersection(move.adding_replicas)
    if partition.leader_id < 0:
        return "there is no leader to copy from"
    if down := copying - live:
        return f"broker {min(down)} is not live"
    return f"an old replica stays until broker {min(behind)} is in sync" if behind and not copying else ""


def _forecast(copies: Sequence[Copy], throttles: Mapping[str, int]) -> tuple[float | None, dict[str, str]]:
    """Return the seconds until the copies end, if that is known, and the reason for each that would never end.

    The copies of a broker share its throttle, so the time is that of the slowest source or destination.
    """
    if any(copy["left_bytes"] is None or copy["bytes_per_s"] is None for copy in copies):
        return None, {}
    shares = defaultdict(list)
    for copy in copies:
        if copy["left_bytes"]:
            shares["sends", copy["source"], throttles.get(copy["partition"], inf)].append(copy)
            shares["receives", copy["destination"], throttles.get(copy["partition"], inf)].append(copy)
    left_s, hopeless = 0.0, dict[str, str]()
    for (verb, broker, throttle), shared in shares.items():
        written = sum(copy.get("written_bytes_per_s", 0) for copy in shared)
        measured = sum(copy["bytes_per_s"] or 0 for copy in shared)
        # A throttled copy advances in bursts, between which it may measure nothing.
        rate = min(measured, throttle) if measured or throttle == inf else throttle
        if rate > written:
            left_s = max(left_s, sum(copy["left_bytes"] or 0 for copy in shared) / (rate - written))
            continue
        slower = f"{_rate(rate)}{' at its throttle' if rate == throttle else ''}, and producers add {_rate(written)}"
        reason = f"broker {broker} {verb} {slower if rate else 'nothing'}"
        hopeless |= {copy["partition"]: reason for copy in shared}
    return round(left_s, 1) if copies else None, hopeless


def _rate(bytes_per_s: float) -> str:
    return f"{readable_bytes(bytes_per_s)}/s"


def _print(outlook: _Outlook) -> None:
    """Print a row for each copy, and one for each move that waits for something else. Then print the outlook."""
    moving, progress, throttles, waits, left_s = outlook
    copies: dict[str, list[tuple[object, ...]]] = defaultdict(list)
    for copy in progress["copies"] if progress else ():
        done, left, rate = ("?" if amount is None else readable_bytes(amount) for amount in amounts_of(copy))
        route = f"{'?' if copy['source'] is None else copy['source']} -> {copy['destination']}"
        copies[copy["partition"]].append((route, done, left, rate if rate == "?" else f"{rate}/s"))
    rows = []
    for where, move in moving.items():
        name = partition_name(*where)
        brokers = [screen.ids(ids) for ids in (move.replicas, move.adding_replicas, move.removing_replicas)]
        throttle = _rate(throttles[name]) if name in throttles else "none"
        rows += [(name, *brokers, *cells, throttle) for cells in copies.get(name, [("-",) * 4])]
    header = ("PARTITION", "REPLICAS", "ADDING", "REMOVING", "COPY", "DONE", "LEFT", "RATE", "THROTTLE")
    screen.print_table(header, rows, right=(5, 6, 7, 8))
    if progress and progress["count"] > 1:
        screen.out(describe(progress))
    if left_s is not None:
        screen.out(f"remaining time: about {clock(1000 * max(1, left_s))}")
    for wait in waits:
        screen.out(screen.typeable(wait))
