"""The commands `reassign plan|apply|status|cancel` and `elect`: partition reassignment and leader election.

Plans use the JSON format of `kafka-reassign-partitions`.
"""

import math
import sys
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import starmap
from typing import Annotated, NamedTuple

import typer

from brokerdemo.broker.core.controller.placement import MovePlan, spread_evenly
from brokerdemo.cli import kafka_admin, reassign_throttle, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.brokers import warn_of_lost_records
from brokerdemo.cli.reassign_plan import PLAN, SCHEMA, read_plan
from brokerdemo.cli.reassign_progress import Follower, local_status
from brokerdemo.cli.reassign_status import status
from brokerdemo.cli.topics import say_unelected, shared_rack
from brokerdemo.cluster import health
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.up_options import parse_broker_ids
from brokerdemo.cluster.waiting import LAST_CHECK_S, Timeout, wait_until
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.events import partition_name
from brokerdemo.common.plurals import plural, some
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from coordination.text_files import FILE_BYTES_MAX, TextFileError, read_bytes, read_stream
lazy from brokerdemo.cluster.replies import Status

STATUS = ("reassign", "status")
NO_TOPICS = "the cluster has no topics, or none that this user may see"
PLAN_BYTES_MAX = 16 << 20
"""Enough for all partitions of a cluster of ours, in any layout. A plan for an external cluster may be larger."""
WITHIN_MS = 600_000
OFFSETS_WITHIN_MS = 5_000
METADATA_WITHIN_MS = 3_000
"""For how long the metadata of a broker may lag behind the end of a reassignment."""

Partitions = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[TOPIC[/PARTITION]]...", description="Topics or partitions (default: all).", show_default=False
    ),
]


def add(app: typer.Typer) -> None:
    reassign = typer.Typer(no_args_is_help=True, rich_markup_mode=None)
    reassign.command(
        epilog=opt.examples(
            "brokerdemo reassign plan                      # balance across all brokers",
            "brokerdemo reassign plan --brokers 1-3 > plan.json",
        )
    )(plan)
    reassign.command(
        epilog=opt.examples(
            "brokerdemo reassign plan | brokerdemo reassign apply -", "brokerdemo reassign apply plan.json --within 1m"
        )
    )(apply)
    reassign.command(epilog=opt.examples("brokerdemo reassign status"))(status)
    reassign.command(epilog=opt.examples("brokerdemo reassign cancel", "brokerdemo reassign cancel orders/0"))(cancel)
    app.add_typer(reassign, name="reassign", description="Move partition replicas between brokers.")
    app.command(
        epilog=opt.examples(
            "brokerdemo elect",
            "brokerdemo elect orders orders-2/0",
            "brokerdemo elect --unclean orders/0   # stop waiting for dead brokers",
        )
    )(elect)


def plan(
    brokers: Annotated[
        str,
        typer.Option(
            "--brokers",
            metavar="IDS",
            description="Place replicas only on these brokers, such as 1-3,5 (default: all).",
        ),
    ] = "",
    topic: Annotated[
        list[str] | None, typer.Option("--topic", metavar="TOPIC", description="Include only this topic (repeatable).")
    ] = None,
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
) -> None:
    """Generate a plan that balances each topic, and their totals, across brokers.

    The plan moves as few replicas as possible. It is printed in the JSON format of kafka-reassign-partitions.
    """
    topics = topic or []
    of_topics = ("reassign", "plan", *(word for name in topics for word in ("--topic", name)))
    try:
        wanted = set(parse_broker_ids(brokers)) if brokers else set[int]()
    except ClusterError as error:
        raise opt.usage(f"--brokers: {error.what}", suggest(*of_topics, "--brokers", "1-3")) from None

    work = partial(_plan_moves, topics=set(topics), wanted=wanted, command=of_topics)
    planned = kafka_admin.ask(bootstrap, client_config, "the moves cannot be planned", suggest("status"), work)
    assignments = sorted(planned.assignments.items())
    partitions = [{"topic": topic, "partition": number, "replicas": to} for (topic, number), to in assignments]
    plan = {"version": 1, "partitions": partitions}
    if as_json:
        screen.emit({**plan, "moves": planned.moves}, schema=SCHEMA)
    else:
        screen.emit(plan)
    if planned.assignments:
        again = suggest(*of_topics, "--brokers", brokers) if brokers else suggest(*of_topics)
        screen.say(
            f"{plural(planned.moves, 'replica')} to copy.   move them: {again} | {suggest('reassign', 'apply', '-')}"
        )
    else:
        screen.say("nothing to move: replicas and leaders are spread evenly already")


async def _plan_moves(admin: AdminClient, *, topics: set[str], wanted: set[int], command: Sequence[str]) -> MovePlan:
    """Spread `topics` over the `wanted` brokers. An empty set means all. `command` is for the advice in errors."""
    metadata, partitions = await admin.cluster()
    if missing := sorted(topics - {name for name, _ in partitions}):
        why = "\n".join([await kafka_admin.why_missing(admin, name) for name in missing])
        raise ClusterError(Code.NOT_FOUND, "the moves cannot be planned", why, suggest("topics", "list"))
    if not partitions:
        screen.warn(NO_TOPICS)
    racks = {broker.node_id: broker.rack or "" for broker in metadata.brokers}
    if unknown := sorted(wanted - racks.keys()):
        known = ", ".join(map(str, sorted(racks)))
        raise ClusterError(Code.NOT_FOUND, f"no broker {unknown[0]}", f"brokers: {known}", suggest("status"))

    moving = await admin.moving()
    replicas: dict[PartitionKey, tuple[int, ...]] = {}
    for (name, number), partition in partitions.items():
        if not topics or name in topics:
            # A move in progress lists both its old and its new replicas. The plan starts from where it will end.
            leaving = moving[name, number].removing_replicas if (name, number) in moving else ()
            replicas[name, number] = tuple(broker for broker in partition.replica_nodes if broker not in leaving)
    for where, held in replicas.items():
        if 0 < len(wanted) < len(held):
            what = f"{partition_name(*where)} has {len(held)} replicas: list at least that many brokers"
            raise opt.usage(what, suggest(*command, "--brokers", screen.ids(sorted(racks))))

    chosen = {broker: rack for broker, rack in racks.items() if not wanted or broker in wanted}
    gone = frozenset[int]().union(*replicas.values()) - chosen.keys()
    online = {where: held for where, held in replicas.items() if partitions[where].leader_id >= 0}
    if offline := sorted(replicas.keys() - online.keys()):
        names = some(starmap(partition_name, offline))
        screen.warn(f"the plan leaves out {names}: there is no leader to copy from; see {suggest('status')}")
    return spread_evenly(online, chosen, gone)


def apply(
    file: Annotated[
        str, typer.Argument(metavar="FILE|-", description="Plan file, or - for stdin.", show_default=False)
    ],
    throttle: reassign_throttle.Option = "",
    within: Annotated[str, opt.timeout("10m, and none with --throttle")] = "",
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
) -> None:
    """Execute a reassignment plan.

    Waits until the new replicas are in sync. Ctrl-C stops waiting but does not cancel the reassignment, except
    a throttled one on Apache Kafka.
    """
    bytes_max = FILE_BYTES_MAX if bootstrap or client_config else PLAN_BYTES_MAX
    try:
        if file == "-":
            wanted = read_plan(read_stream(sys.stdin.buffer, "stdin", bytes_max=bytes_max))
        else:
            wanted = read_plan(read_bytes(file, bytes_max=bytes_max), file)
    except TextFileError as error:
        raise ClusterError(Code.USAGE, "the plan cannot be read", str(error), suggest(*PLAN)) from None
    within_ms = opt.duration_ms(within, "--within")

    async def work(admin: AdminClient) -> list[str]:
        await _warn_of_single_racks(admin, wanted)
        await limit.prepare(admin, wanted)
        is_local = not bootstrap and not client_config
        await _move(admin, wanted, "cannot move", within_ms, is_local=is_local, throttle=limit)
        await _confirm(admin, {where: replicas or [] for where, replicas in wanted.items()})
        _, now = await admin.cluster()
        planned = {where: now[where] for where in sorted(wanted.keys() & now.keys())}
        return [partition_name(*where) for where, row in planned.items() if row.leader_id != row.replica_nodes[0]]

    with reassign_throttle.throttling(throttle, bootstrap, client_config) as limit:
        what = "the replicas cannot be moved"
        unelected = kafka_admin.ask(bootstrap, client_config, what, suggest(*STATUS), work, _limit_ms(within_ms))
    _done("brokerdemo.reassigned/1", wanted.keys(), "in place", as_json=as_json)
    if unelected:
        say_unelected(unelected)


async def _warn_of_single_racks(admin: AdminClient, wanted: Mapping[PartitionKey, list[int] | None]) -> None:
    """Name the partitions that a plan puts into one rack, although the cluster has several."""
    metadata, _partitions = await admin.cluster()
    racks = {broker.node_id: broker.rack for broker in metadata.brokers if broker.rack}
    if len(set(racks.values())) < 2:
        return
    confined: dict[str, list[str]] = defaultdict(list)
    for where, replicas in sorted(wanted.items()):
        if rack := shared_rack(replicas or (), racks):
            confined[rack].append(partition_name(*where))
    for rack, names in confined.items():
        screen.warn(f"the plan puts all replicas of {some(names)} into the rack {rack}, so its loss takes them offline")


def _limit_ms(within_ms: int | None) -> int | None:
    """Return the timeout for the whole command, which is a few seconds longer than `--within`.

    `_move` then times out first. Its error says which replicas are not in sync, which a general timeout could not.
    """
    return None if within_ms is None else within_ms + round(2 * LAST_CHECK_S * 1000)


async def _move(
    admin: AdminClient,
    wanted: Mapping[PartitionKey, list[int] | None],
    cannot: str,
    within_ms: int | None,
    *,
    is_local: bool,
    throttle: reassign_throttle.Throttle,
) -> None:
    """Reassign partitions and wait until that is complete. A replica list of None cancels a reassignment."""
    await _begin(admin, wanted, cannot, throttle.rate)
    follower = Follower(admin, wanted.keys(), is_local=is_local)
    default_ms = math.inf if throttle.rate > 0 else WITHIN_MS
    timeout = Timeout(within_ms, default_ms, lambda obstacle: screen.say_obstacle(str(obstacle)))
    if unmet := await wait_until(None, follower.check, timeout, lambda: follower.obstacle):
        raise unmet.error(
            "the replicas have not all moved", suggest(*STATUS), "" if throttle.started else "the move continues"
        )


async def _begin(admin: AdminClient, wanted: Mapping[PartitionKey, list[int] | None], cannot: str, rate: int) -> None:
    """Ask for the moves. The brokers judge each alone, so the doubtful go first, and a mistake stops the others."""
    metadata, partitions = await admin.cluster()
    live = {broker.node_id for broker in metadata.brokers}
    doubtful = {where: to for where, to in wanted.items() if where not in partitions or not live.issuperset(to or ())}
    begun: set[PartitionKey] = set()
    for moves in filter(None, [doubtful, {where: to for where, to in wanted.items() if where not in doubtful}]):
        rejected = await admin.move(moves, rate)
        begun |= moves.keys() - rejected.keys()
        if rejected:
            accepted = f" (accepted: {some(starmap(partition_name, sorted(begun)))})" if begun else ""
            raise _rejection(rejected, cannot + accepted, suggest(*STATUS))


async def _confirm(admin: AdminClient, expected: Mapping[PartitionKey, Collection[int]]) -> None:
    """Raise ClusterError unless the partitions have these replicas. A move also ends if somebody else cancels it."""
    differences: list[str] = []

    async def check() -> str:
        metadata, partitions = await admin.cluster()
        differences.clear()
        for where, replicas in sorted(expected.items()):
            if where not in partitions:
                differences.append(f"{partition_name(*where)} no longer exists")
            elif set(actual := partitions[where].replica_nodes) != set(replicas):
                has = f"has the replicas {screen.ids(actual)}, not {screen.ids(replicas)}"
                down = set(replicas) - set(actual) - {broker.node_id for broker in metadata.brokers}
                remark = f", and broker {min(down)} is down" if down else ""
                differences.append(f"{partition_name(*where)} {has}{remark}")
        return some(differences, 1)

    if not expected:
        return
    unmet = await wait_until(None, check, Timeout(None, METADATA_WITHIN_MS))
    if unmet and differences:
        what = "the reassignment was cancelled or replaced before it had finished"
        raise ClusterError(Code.CONFLICT, what, some(differences, 3), suggest(*STATUS))


def cancel(
    partitions: Partitions = None,
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
    within: Annotated[str, opt.timeout("10m")] = "",
) -> None:
    """Cancel reassignments in progress.

    Waits until the partitions have reverted to their original replicas.
    """
    within_ms = opt.duration_ms(within, "--within")

    async def work(admin: AdminClient) -> list[PartitionKey]:
        chosen = await _chosen(admin, partitions, await admin.moving())
        is_local, limit = not bootstrap and not client_config, reassign_throttle.Throttle(rate=0)
        await _move(admin, dict.fromkeys(chosen), "cannot be cancelled", within_ms, is_local=is_local, throttle=limit)
        return chosen

    cancelled = kafka_admin.ask(
        bootstrap, client_config, "the moves cannot be cancelled", suggest(*STATUS), work, _limit_ms(within_ms)
    )
    _done("brokerdemo.reassign_cancelled/1", cancelled, "back where it was", as_json=as_json)


def elect(
    partitions: Partitions = None,
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
    unclean: Annotated[
        bool,
        typer.Option(
            "--unclean",
            description="Run an unclean election for offline partitions instead. This may lose records. For a "
            "TOPIC/PARTITION, it also gives up the damaged records that no live replica has.",
        ),
    ] = False,
    within: opt.Within = "",
) -> None:
    """Move leadership back to the preferred replicas.

    The preferred replica is the first one in a partition's replica list.
    """
    within_ms = opt.duration_ms(within, "--within")
    before = local_status() if unclean and not bootstrap else None
    work = partial(_elect, words=partitions, unclean=unclean)
    result = kafka_admin.ask(bootstrap, client_config, "no leader was elected", suggest("status"), work, within_ms)
    if unclean:
        _report_lost_records([partition_name(*where) for where in result.elected], before)
        _warn_of_kept_damage(before, partitions or ())
    # With --json, the error below is the one document that the command prints.
    shows_partial_success = bool(result.elected) and not as_json
    if not result.rejected or shows_partial_success:
        outcome = "has a leader again" if unclean else "led by its first replica"
        repaired = dict.fromkeys(set(result.elected) - result.offline, "goes on without its damaged records")
        _done("brokerdemo.elected/1", result.elected, outcome, repaired if unclean else {}, as_json=as_json)
    if result.rejected:
        raise result.error()


class _Elections(NamedTuple):
    elected: list[PartitionKey]
    rejected: dict[PartitionKey, KafkaError]
    offline: set[PartitionKey]
    """The partitions that had no leader before the elections."""
    are_unclean: bool

    def error(self) -> ClusterError:
        """Return the error for the rejected partitions. Those that are left without a leader matter most."""
        without_leader = {where: error for where, error in self.rejected.items() if where in self.offline}
        otherwise = "has not given up its damaged records" if self.are_unclean else "is not led by its first replica"
        what = "has no leader" if without_leader else otherwise
        reported = without_leader or self.rejected
        topic, _ = next(iter(reported))
        return _rejection(reported, what, suggest("topics", "describe", topic))


async def _elect(admin: AdminClient, *, words: list[str] | None, unclean: bool) -> _Elections:
    """Ask for an election in those of the named partitions that need one."""
    _, known = await admin.cluster()
    if not known and not words:
        screen.warn(NO_TOPICS)
    offline = {where for where, partition in known.items() if partition.leader_id < 0}
    named = await _chosen(admin, words, known)
    placed = [where for where in named if known[where].replica_nodes]
    if unclean:
        # Metadata does not show damage, so the broker decides whether a partition with a leader needs the election.
        due = [where for where in placed if where in offline or partition_name(*where) in (words or ())]
    else:
        due = [where for where in placed if known[where].leader_id != known[where].replica_nodes[0]]
    errors = await admin.elect(due, unclean=unclean) if due else {}
    if unclean:
        errors = {where: e for where, e in errors.items() if e is None or e.code is not ErrorCode.ELECTION_NOT_NEEDED}
    rejected = {where: error for where, error in errors.items() if error is not None}
    return _Elections([where for where in errors if where not in rejected], rejected, offline, unclean)


def _warn_of_kept_damage(status: Status | None, words: Collection[str]) -> None:
    """Say how to give up the unavailable records of the partitions that an unclean election has not named."""
    damaged = status.get("damaged", ()) if status else ()
    for name in sorted({replica["partition"] for replica in damaged if replica["repair"] == "unavailable"} - {*words}):
        screen.warn(f"{name} keeps damaged records that no live replica has; {health.way_out_of_damage(name)}")


def _report_lost_records(partitions: list[str], before: Status | None) -> None:
    """Warn of the records that unclean elections in these partitions have discarded.

    Only the supervisor of a cluster on this host knows their offsets. `before` is its status from before the elections,
    or None for any other cluster, which gets a warning without offsets.
    """
    given_up, unknown = [], list(partitions)
    with suppress(ClusterError):
        for name in partitions if before else ():
            pattern, since = {"event": "records_given_up", "elected": name}, before and before["last_seq"]
            event = opt.client().call(verbs.await_(event=pattern, since=since, within_ms=OFFSETS_WITHIN_MS))["event"]
            assert event["event"] == "records_given_up"
            given_up += event["records"]
            unknown.remove(name)
    warn_of_lost_records(given_up)
    if unknown:
        screen.warn(f"any records that the new leaders lack are given up: {some(unknown)}")


def _done(
    schema: str,
    partitions: Collection[PartitionKey],
    what: str,
    exceptions: Mapping[PartitionKey, str] = frozendict(),
    *,
    as_json: bool,
) -> None:
    if as_json:
        screen.emit({"partitions": [partition_name(*key) for key in sorted(partitions)]}, schema=schema)
        return
    for key in sorted(partitions):
        screen.out(f"{partition_name(*key)}  {exceptions.get(key, what)}")
    if not partitions:
        screen.say("nothing to do")


def _rejection(rejected: Mapping[PartitionKey, KafkaError], what: str, do: str) -> ClusterError:
    where, error = next(iter(rejected.items()))
    others = f" (and {len(rejected) - 1} more)" if len(rejected) > 1 else ""
    return kafka_admin.failure(f"{partition_name(*where)}{others} {what}", error, do)


async def _chosen(admin: AdminClient, words: list[str] | None, known: Collection[PartitionKey]) -> list[PartitionKey]:
    """Resolve `TOPIC` and `TOPIC/PARTITION` arguments to partitions (default: all). Raise ClusterError if unknown."""
    chosen: list[PartitionKey] = []
    for word in words or ():
        named = [(topic, number) for topic, number in known if word in (topic, partition_name(topic, number))]
        if not named:
            name, what = word.partition("/")[0], f"no partition {word} here"
            _, existing = await admin.cluster()
            if any(word in (topic, partition_name(topic, number)) for topic, number in existing):
                raise ClusterError(Code.NOT_FOUND, f"{word} is not being reassigned", "", suggest(*STATUS))
            if name in await admin.topic_ids():
                raise ClusterError(Code.NOT_FOUND, what, "", suggest(*STATUS))
            why = await kafka_admin.why_missing(admin, name)
            raise ClusterError(Code.NOT_FOUND, what, why, suggest("topics", "list"))
        chosen += named
    return sorted(set(chosen)) if words else sorted(known)
