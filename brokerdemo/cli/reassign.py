"""`brokerdemo reassign plan|apply|status|cancel` and `brokerdemo elect`: where replicas are, and which of them lead.

A plan is the JSON that `kafka-reassign-partitions` reads and writes.
"""

import json
import sys
from collections.abc import Collection, Mapping
from typing import Annotated

import trio
import typer

from brokerdemo.cli import kafka_admin, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.client.admin import AdminClient, TopicPartition
from brokerdemo.cluster.up_options import parse_broker_ids
from brokerdemo.controller.placement import MovePlan
from brokerdemo.controller.replica_moves import spread_evenly
from brokerdemo.errors import ClusterError, Code
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.observe.events import partition_name
from coordination.text_files import TextFileError, decode, parse_json, read_bytes, read_stream

APPLY = "brokerdemo reassign plan | brokerdemo reassign apply -"
STATUS = "brokerdemo reassign status"
RECHECK_S = 0.1
WITHIN_MS = 600_000

Partitions = Annotated[
    list[str] | None, typer.Argument(metavar="[TOPIC[/PARTITION]]...", help="Default: all.", show_default=False)
]


def add(app: typer.Typer) -> None:
    reassign = typer.Typer(no_args_is_help=True, rich_markup_mode=None)
    reassign.command(
        epilog=opt.examples(
            "brokerdemo reassign plan                      # even out all brokers",
            "brokerdemo reassign plan --brokers 1-3 > plan.json",
        )
    )(plan)
    reassign.command(epilog=opt.examples(APPLY, "brokerdemo reassign apply plan.json --within 1m"))(apply)
    reassign.command(epilog=opt.examples(STATUS))(status)
    reassign.command(epilog=opt.examples("brokerdemo reassign cancel", "brokerdemo reassign cancel orders/0"))(cancel)
    app.add_typer(reassign, name="reassign", help="Move replicas to other brokers, and cancel that.")
    app.command(
        epilog=opt.examples(
            "brokerdemo elect",
            "brokerdemo elect orders orders-2/0",
            "brokerdemo elect --unclean orders/0   # stop waiting for dead brokers",
        )
    )(elect)


def plan(
    brokers: Annotated[str, typer.Option("--brokers", metavar="1-3,5", help="Use only these; default: all.")] = "",
    topic: Annotated[list[str] | None, typer.Option("--topic", metavar="TOPIC", help="Only this one. Repeat.")] = None,
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
) -> None:
    """Print new replicas for the partitions that have to move, as JSON, with as few moves as possible."""
    try:
        wanted = set(parse_broker_ids(brokers)) if brokers else set[int]()
    except ClusterError as error:
        raise opt.usage(f"--brokers: {error.what}", "brokerdemo reassign plan --brokers 1-3") from None

    async def work(admin: AdminClient) -> MovePlan:
        metadata, partitions = await admin.cluster()
        racks = {one.node_id: one.rack or "" for one in metadata.brokers}
        if unknown := sorted(wanted - racks.keys()):
            known = ", ".join(map(str, sorted(racks)))
            raise ClusterError(Code.NOT_FOUND, f"no broker {unknown[0]}", f"brokers: {known}", "brokerdemo status")
        leaving = {where: one.removing_replicas for where, one in (await admin.moving()).items()}
        replicas = {
            where: tuple(broker for broker in one.replica_nodes if broker not in leaving.get(where, ()))
            for where, one in partitions.items()
            if not topic or where[0] in topic
        }
        chosen = {broker: rack for broker, rack in racks.items() if not wanted or broker in wanted}
        if wanted and (stuck := [where for where, held in replicas.items() if len(held) > len(wanted)]):
            raise opt.usage(
                f"{partition_name(*stuck[0])} has {len(replicas[stuck[0]])} replicas: name as many brokers, or more",
                "brokerdemo reassign plan --brokers 1-3",
            )
        gone = frozenset(broker for held in replicas.values() for broker in held) - chosen.keys()
        return spread_evenly(replicas, chosen, gone)

    found = kafka_admin.ask(bootstrap, client_config, "the moves cannot be planned", "brokerdemo status", work)
    assignments = sorted(found.assignments.items())
    partitions = [{"topic": topic, "partition": number, "replicas": to} for (topic, number), to in assignments]
    plan = {"version": 1, "partitions": partitions}
    if as_json:
        screen.emit({**plan, "moves": found.moves}, schema="brokerdemo.reassign_plan/1")
    else:
        screen.emit(plan)
    if found.assignments:
        screen.say(f"{screen.count(found.moves, 'replica')} to copy.   move them: {APPLY}")
    else:
        screen.say("nothing to move: replicas and leaders are spread evenly already")


def read_plan(content: bytes, name: str = "stdin") -> dict[TopicPartition, list[int] | None]:
    """Return the replicas that a plan names. Raises ClusterError, with the `name` of its file, if it is not a plan."""
    if not content.strip():
        raise ClusterError(Code.USAGE, "the plan is empty", "the command that makes it may have failed", APPLY)
    try:
        return _partitions_in(parse_json(decode(content, name), name))
    except ValueError as error:
        why = str(error) if isinstance(error, TextFileError) else f"{name}: {error}"
        raise ClusterError(Code.USAGE, "this is not a plan", why, APPLY) from None


def _partitions_in(plan: object) -> dict[TopicPartition, list[int] | None]:
    listed = plan.get("partitions") if isinstance(plan, dict) else None
    if not isinstance(listed, list):
        raise ValueError('it has no list "partitions"')
    found: dict[TopicPartition, list[int] | None] = {}
    for one in listed:
        where, replicas = _entry(one)
        if where in found:
            raise ValueError(f"{partition_name(*where)} stands in it twice")
        found[where] = replicas
    return found


def _entry(one: object) -> tuple[TopicPartition, list[int]]:
    try:
        match one:
            case {"topic": str(topic), "partition": partition, "replicas": [*replicas]}:
                return (topic, _int32(partition)), [_int32(broker) for broker in replicas]
    except ValueError:
        pass
    example = '{"topic": "demo", "partition": 0, "replicas": [1, 2]}'
    raise ValueError(f"it has {json.dumps(one)[:100]} where something like {example} belongs")


def _int32(value: object) -> int:
    number = int(str(value))  # by way of text, because int() would make 1 of true and of 1.5
    if abs(number) > opt.INT32_MAX:
        raise ValueError(number)
    return number


def apply(
    file: Annotated[str, typer.Argument(metavar="FILE|-", help="A plan; - reads stdin.", show_default=False)],
    within: opt.Within = "",
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
) -> None:
    """Move replicas as a plan says, and wait until they are in sync. Ctrl-C leaves the move running."""
    try:
        wanted = read_plan(read_stream(sys.stdin.buffer).encode()) if file == "-" else read_plan(read_bytes(file), file)
    except TextFileError as error:
        raise ClusterError(Code.USAGE, "the plan cannot be read", str(error), APPLY) from None
    within_ms = opt.duration_ms(within, "--within") or WITHIN_MS

    async def work(admin: AdminClient) -> None:
        await _move(admin, wanted, "cannot move", within_ms)

    kafka_admin.ask(bootstrap, client_config, "the replicas cannot be moved", STATUS, work)
    _done("brokerdemo.reassigned/1", wanted.keys(), "in place", as_json=as_json)


async def _move(
    admin: AdminClient, wanted: Mapping[TopicPartition, list[int] | None], cannot: str, within_ms: int = WITHIN_MS
) -> None:
    """Give partitions these replicas, or with None those that they had, and wait until they are in sync."""
    if wanted and (rejected := await admin.move(wanted)):
        raise _rejection(rejected, cannot, STATUS)
    left: int | None = None
    with trio.move_on_after(within_ms / 1000):
        while left != 0:
            moving = len(wanted.keys() & (await admin.moving()).keys())
            if moving != left and (moving or left):
                screen.say(f"  {moving} still to be in sync" if moving else "  complete")
            left = moving
            if left:
                await trio.sleep(RECHECK_S)
    if left != 0:
        raise ClusterError(
            Code.TIMED_OUT, f"the replicas have not all moved within {within_ms} ms", "the controller goes on", STATUS
        )


def status(bootstrap: opt.Bootstrap = "", client_config: opt.ClientConfig = "", as_json: opt.Json = False) -> None:
    """List the partitions whose replicas are on their way."""
    found = kafka_admin.ask(
        bootstrap, client_config, "the moves cannot be listed", "brokerdemo status", AdminClient.moving
    )
    if as_json:
        partitions = [
            {
                "topic": topic,
                "partition": partition,
                "replicas": one.replicas,
                "adding": one.adding_replicas,
                "removing": one.removing_replicas,
            }
            for (topic, partition), one in found.items()
        ]
        screen.emit({"partitions": partitions}, schema="brokerdemo.reassign/1")
        return
    rows = [
        (partition_name(*where), *map(screen.ids, (one.replicas, one.adding_replicas, one.removing_replicas)))
        for where, one in found.items()
    ]
    if rows:
        screen.print_table(("PARTITION", "REPLICAS", "ADDING", "REMOVING"), rows)
    else:
        screen.say("nothing moves")


def cancel(
    partitions: Partitions = None,
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
) -> None:
    """Put the replicas that are on their way back to where they were."""

    async def work(admin: AdminClient) -> list[TopicPartition]:
        chosen = _chosen(partitions, await admin.moving())
        await _move(admin, dict.fromkeys(chosen), "cannot be cancelled")
        return chosen

    found = kafka_admin.ask(bootstrap, client_config, "the moves cannot be cancelled", STATUS, work)
    _done("brokerdemo.reassign_cancelled/1", found, "back where it was", as_json=as_json)


def elect(
    partitions: Partitions = None,
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
    unclean: Annotated[
        bool,
        typer.Option(
            "--unclean", help="Instead, elect a live replica where there is no leader. Records that it lacks are lost."
        ),
    ] = False,
) -> None:
    """Make the first replica of each partition its leader again."""

    async def work(admin: AdminClient) -> list[TopicPartition]:
        _, known = await admin.cluster()
        chosen = {where: known[where] for where in _chosen(partitions, known) if known[where].replica_nodes}
        if unclean:
            due = [where for where, one in chosen.items() if one.leader_id < 0]
        else:
            due = [where for where, one in chosen.items() if one.leader_id != one.replica_nodes[0]]
        errors = await admin.elect(due, unclean=unclean) if due else {}
        if rejected := {where: error for where, error in errors.items() if error is not None}:
            raise _rejection(
                rejected,
                "has no leader" if unclean else "keeps its leader",
                f"brokerdemo topics describe {next(iter(rejected))[0]}",
            )
        return list(errors)

    found = kafka_admin.ask(bootstrap, client_config, "no leader was elected", "brokerdemo status", work)
    _done(
        "brokerdemo.elected/1", found, "has a leader again" if unclean else "led by its first replica", as_json=as_json
    )


def _done(schema: str, partitions: Collection[TopicPartition], what: str, *, as_json: bool) -> None:
    if as_json:
        screen.emit({"partitions": [partition_name(*one) for one in sorted(partitions)]}, schema=schema)
        return
    for one in sorted(partitions):
        screen.out(f"{partition_name(*one)}  {what}")
    if not partitions:
        screen.say("nothing to do")


def _rejection(rejected: Mapping[TopicPartition, KafkaError], what: str, do: str) -> ClusterError:
    where, error = next(iter(rejected.items()))
    others = f" (and {len(rejected) - 1} more)" if len(rejected) > 1 else ""
    return kafka_admin.failure(f"{partition_name(*where)}{others} {what}", error, do)


def _chosen(words: list[str] | None, known: Collection[TopicPartition]) -> list[TopicPartition]:
    """The partitions that `TOPIC` and `TOPIC/PARTITION` name; ClusterError 3 for a word that names none."""
    chosen: list[TopicPartition] = []
    for word in words or ():
        found = [one for one in known if word in (one[0], partition_name(*one))]
        if not found:
            raise ClusterError(Code.NOT_FOUND, f"no partition {word} here", "", STATUS)
        chosen += found
    return sorted(set(chosen)) if words else sorted(known)
