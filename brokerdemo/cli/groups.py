"""`brokerdemo groups list|describe|reset-offsets`: consumer groups, like `kafka-consumer-groups`."""

from typing import Annotated, Any

import typer

from brokerdemo.cli import kafka_admin, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.consume import begin_at
from brokerdemo.client.admin import AdminClient, GroupDescription, Member
from brokerdemo.client.consumer import Begin, Place
from brokerdemo.errors import ClusterError, Code
from brokerdemo.kafka.api.list_offsets import EARLIEST, LATEST
from brokerdemo.observe.events import partition_name
from brokerdemo.plurals import plural
from brokerdemo.topic_partition import PartitionKey

Name = Annotated[str, typer.Argument(metavar="GROUP", help="Consumer group id.", show_default=False)]
LIST = "brokerdemo groups list"


def add(app: typer.Typer) -> None:
    groups = typer.Typer(no_args_is_help=True, rich_markup_mode=None)
    groups.command("list", epilog=opt.examples("brokerdemo groups list --json"))(list_)
    groups.command(epilog=opt.examples("brokerdemo groups describe billing"))(describe)
    groups.command(
        epilog=opt.examples(
            "brokerdemo groups reset-offsets billing --to beginning",
            "brokerdemo groups reset-offsets billing --to 10m --topic orders",
        )
    )(reset_offsets)
    app.add_typer(groups, name="groups", help="Inspect consumer groups and reset their offsets.")


def list_(bootstrap: opt.Bootstrap = "", client_config: opt.ClientConfig = "", as_json: opt.Json = False) -> None:
    """List consumer groups."""
    what = "the groups cannot be listed"
    found = kafka_admin.ask(bootstrap, client_config, what, "brokerdemo status", AdminClient.groups)
    if as_json:
        groups = [
            {"name": g.group_id, "state": g.group_state, "protocol_type": g.protocol_type, "protocol": g.group_type}
            for g in found
        ]
        screen.emit({"groups": groups}, schema="brokerdemo.groups/1")
    elif not found:
        screen.say("no groups.   start a consumer with a group.id to create one")
    else:
        rows = [(g.group_id, g.group_state, g.group_type or "-") for g in found]
        screen.print_table(("GROUP", "STATE", "PROTOCOL"), rows)


def describe(
    name: Name, bootstrap: opt.Bootstrap = "", client_config: opt.ClientConfig = "", as_json: opt.Json = False
) -> None:
    """Show a group's offsets, lag and members.

    For groups with group.protocol=consumer, also shows the epochs and the partitions that each member has yet to
    revoke or receive.
    """

    async def work(admin: AdminClient) -> tuple[GroupDescription, dict[PartitionKey, int]]:
        group = await admin.group(name)
        read = {*group.offsets, *(partition for member in group.members for partition in member.partitions)}
        _, known = await admin.cluster()
        return group, await admin.offsets(dict.fromkeys(sorted(read & known.keys()), LATEST))

    group, ends = kafka_admin.ask(bootstrap, client_config, f"group {name} cannot be described", LIST, work)
    readers = {partition: member for member in group.members for partition in member.partitions}
    partitions = [
        {
            "topic": topic,
            "partition": partition,
            "offset": (offset := group.offsets.get((topic, partition))),
            "end": end,
            "lag": None if offset is None else max(0, end - offset),
            "member": readers[topic, partition].member_id if (topic, partition) in readers else None,
        }
        for (topic, partition), end in sorted(ends.items())
    ]
    if as_json:
        members = [
            {"member": m.member_id, "client": m.client_id, "host": m.host, "epoch": m.epoch} | _moves(m)
            for m in group.members
        ]
        found = {"name": name, "state": group.state, "epoch": group.epoch, "members": members, "partitions": partitions}
        screen.emit(found, schema="brokerdemo.group/1")
    else:
        _print_group(name, group, partitions)


def _print_group(name: str, group: GroupDescription, partitions: list[dict[str, Any]]) -> None:
    idle = sum(1 for member in group.members if not member.partitions)
    members = plural(len(group.members), "member")
    epoch = "" if group.epoch is None else f", epoch {group.epoch}"
    without = f", {idle} without partitions" if idle else ""
    screen.say(f"group {name}: {group.state.lower()}{epoch}, {members}{without}")
    rows = [
        (
            *("-" if p[key] is None else p[key] for key in ("topic", "partition", "offset", "end", "lag")),
            next((f"{m.client_id} {m.host}" for m in group.members if m.member_id == p["member"]), "-"),
        )
        for p in partitions
    ]
    if rows:
        screen.print_table(("TOPIC", "PARTITION", "OFFSET", "END", "LAG", "MEMBER"), rows, right=(1, 2, 3, 4))
    if group.epoch is not None and group.members:
        screen.out("")
        moves = [
            (f"{m.client_id} {m.host}", m.epoch, *(" ".join(partitions) or "-" for partitions in _moves(m).values()))
            for m in group.members
        ]
        screen.print_table(("MEMBER", "EPOCH", "HAS TO GIVE UP", "WAITS FOR"), moves, right=(1,))


def _moves(member: Member) -> dict[str, list[str]]:
    """Return the partitions that a member has yet to revoke and to receive in order to reach its target assignment."""
    if member.target is None:
        return {}
    has, target = set(member.partitions), set(member.target)
    return {
        "gives_up": [partition_name(*partition) for partition in sorted(has - target)],
        "waits_for": [partition_name(*partition) for partition in sorted(target - has)],
    }


def reset_offsets(
    name: Name,
    to: Annotated[
        str,
        typer.Option(
            "--to",
            metavar="POSITION",
            help="New position: beginning, end, an offset, -N (N records before the end), an ISO 8601 time, or an age"
            " such as 10m.",
        ),
    ],
    topic: Annotated[
        str,
        typer.Option(
            "--topic", metavar="TOPIC", help="Reset only this topic (default: all topics with committed offsets)."
        ),
    ] = "",
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
) -> None:
    """Reset a group's committed offsets.

    The group must have no active members.
    """
    begin = begin_at("--to", to)
    again = opt.command("groups", "reset-offsets", name, "--to", to)

    async def work(admin: AdminClient) -> dict[PartitionKey, int]:
        groups = {group.group_id for group in await admin.groups()}
        group = await admin.group(name) if name in groups else None
        if group is not None and group.members:
            why = "they would overwrite the new offsets"
            raise ClusterError(Code.CONFLICT, f"group {name} has members", why, f"stop them, then {again}")
        _, known = await admin.cluster()
        read = group.offsets if group is not None else {}
        chosen = [(t, number) for t, number in sorted(known) if (t == topic if topic else (t, number) in read)]
        if not chosen:
            why = f"there is no topic {topic}" if topic else "it has committed no offsets"
            raise ClusterError(Code.NOT_FOUND, f"group {name} has nothing to reset", why, f"{again} --topic demo")
        offsets = await _places(admin, chosen, begin)
        await admin.commit(name, offsets)
        return offsets

    found = kafka_admin.ask(bootstrap, client_config, f"the offsets of group {name} cannot be set", LIST, work)
    rows = [(*partition, offset) for partition, offset in sorted(found.items())]
    if as_json:
        partitions = [dict(zip(("topic", "partition", "offset"), row, strict=True)) for row in rows]
        screen.emit({"name": name, "partitions": partitions}, schema="brokerdemo.group_offsets/1")
    else:
        screen.print_table(("TOPIC", "PARTITION", "OFFSET"), rows, right=(1, 2))


async def _places(admin: AdminClient, partitions: list[PartitionKey], begin: Begin) -> dict[PartitionKey, int]:
    """Resolve a position to an offset in each partition, clamped to the log's start and end offsets."""
    first = await admin.offsets(dict.fromkeys(partitions, EARLIEST))
    end = await admin.offsets(dict.fromkeys(partitions, LATEST))
    match begin.place:
        case Place.START:
            return first
        case Place.END:
            wanted = {one: end[one] - begin.number for one in partitions}
        case Place.OFFSET:
            wanted = dict.fromkeys(partitions, begin.number)
        case Place.TIMESTAMP:
            found = await admin.offsets(dict.fromkeys(partitions, begin.number))
            wanted = {one: offset if offset >= 0 else end[one] for one, offset in found.items()}
    return {one: min(max(offset, first[one]), end[one]) for one, offset in wanted.items()}
