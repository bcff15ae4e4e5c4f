"""`brokerdemo groups list|describe|reset-offsets`: consumer groups, like `kafka-consumer-groups`."""

from collections import Counter
from collections.abc import Awaitable, Callable, Container, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Annotated, Any, NamedTuple, assert_never

import trio
import typer

from brokerdemo.cli import kafka_admin, kafka_client, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import Interrupted
from brokerdemo.cli.consume import begin_at
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.events import partition_name
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.common.plurals import plural, some
from brokerdemo.common.samples import GroupSample
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.api.groups import ListedGroup
from brokerdemo.kafka.api.list_offsets import EARLIEST, LATEST
from brokerdemo.kafka.client.admin import AdminClient, GroupDescription, Member, Unavailable
from brokerdemo.kafka.client.consumer import Begin, Place
from brokerdemo.kafka.errors import ErrorCode, KafkaError

Name = Annotated[str, typer.Argument(metavar="GROUP", description="Consumer group id.")]
type Ends = dict[PartitionKey, int | Unavailable]
"""The high watermark of each partition that a group reads."""
WATCH_EVERY_S = 0.5


class _Described(NamedTuple):
    group: GroupDescription
    ends: Ends
    sample: GroupSample | None
    """What the coordinator knows, and Kafka's API does not tell. None for another cluster."""

    @property
    def silent(self) -> set[str] | None:
        """The ids of the members whose heartbeat is overdue; None if that is not known."""
        return None if self.sample is None else {m["member_id"] for m in self.sample["members"] if m.get("session")}

    @property
    def awaited(self) -> list[str] | None:
        """The ids of the members that a rebalance waits for; None if that is not known."""
        group = self.group
        if self.sample is not None:
            return self.sample.get("awaits")
        return None if group.epoch is None else [m.member_id for m in group.members if m.epoch != group.epoch]


def add(app: typer.Typer) -> None:
    groups = typer.Typer(no_args_is_help=True, rich_markup_mode=None)
    groups.command("list", epilog=opt.examples("brokerdemo groups list --json"))(list_)
    groups.command(
        epilog=opt.examples("brokerdemo groups describe billing", "brokerdemo groups describe billing --watch")
    )(describe)
    groups.command(
        epilog=opt.examples(
            "brokerdemo groups reset-offsets billing --to beginning",
            "brokerdemo groups reset-offsets billing --to 10m --topic orders",
        )
    )(reset_offsets)
    app.add_typer(groups, name="groups", description="Inspect consumer groups and reset their offsets.")


def list_(bootstrap: opt.Bootstrap = "", client_config: opt.ClientConfig = "", as_json: opt.Json = False) -> None:
    """List consumer groups."""
    what = "the groups cannot be listed"
    listed = kafka_admin.ask(bootstrap, client_config, what, suggest("status"), _list)
    if as_json:
        groups = [
            {"name": g.group_id, "state": g.group_state, "protocol_type": g.protocol_type, "protocol": g.group_type}
            for g in listed
        ]
        screen.emit({"groups": groups}, schema="brokerdemo.groups/1")
    elif not listed:
        visible = " that this user may see" if client_config else ""
        screen.say(f"no groups{visible}.   start a consumer with a group.id to create one")
    else:
        rows = [(g.group_id, g.group_state, g.group_type or "-") for g in listed]
        screen.print_table(("GROUP", "STATE", "PROTOCOL"), rows)


async def _list(admin: AdminClient) -> list[ListedGroup]:
    listing = await admin.group_listing()
    _, partitions = await admin.cluster()
    offline = [
        partition_name(*key)
        for key, partition in partitions.items()
        if key[0] == OFFSETS_TOPIC and partition.leader_id < 0
    ]
    if offline:
        screen.warn(f"the list lacks any groups that are stored in offline partitions: {some(offline)}")
    elif listing.incomplete:
        screen.warn(f"the list may lack groups: {listing.incomplete}")
    return listing.groups


def describe(
    name: Name,
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
    watch: Annotated[bool, typer.Option("--watch", "-w", description="Update the display after each change.")] = False,
) -> None:
    """Show a group's offsets, lag and members.

    For groups with group.protocol=consumer, also shows the epochs and the partitions that each member has yet to
    revoke or receive. During a rebalance, the first line says whom it waits for. A member whose heartbeat is overdue
    is marked as silent. With --bootstrap, neither is known for a classic group, and no member is marked.
    """
    what = f"group {name} cannot be described"
    look_up = partial(_describe, name, is_local=not bootstrap)
    ask = partial(kafka_admin.ask, bootstrap, client_config, what, suggest("groups", "list"))
    if not watch:
        _show(name, ask(look_up), as_json=as_json)
        return
    screen.stop_when_output_ends()
    redraw = screen.look().interactive and not as_json
    with screen.alternate_screen() if redraw else nullcontext():
        ask(partial(_watch, name, look_up, redraw=redraw, as_json=as_json))
    raise Interrupted


async def _describe(name: str, admin: AdminClient, *, is_local: bool) -> _Described:
    group = await admin.group(name)
    read = {*group.offsets, *(partition for member in group.members for partition in member.partitions)}
    _, known = await admin.cluster()
    ends = await admin.available_offsets(dict.fromkeys(sorted(read & known.keys()), LATEST))
    sample = await trio.to_thread.run_sync(_sample_of, name) if is_local and group.members else None
    return _Described(group, ends, sample)


def _sample_of(name: str) -> GroupSample | None:
    try:
        group = opt.client().call(verbs.sample())["groups"].get(name)
    except ClusterError:
        return None
    if group is not None:  # without the values that change by themselves, because `--watch` compares descriptions
        group["offsets"] = {}
        for member in group["members"]:
            member["session"] = member.get("session") and (0, 0)
    return group


async def _watch(
    name: str,
    look_up: Callable[[AdminClient], Awaitable[_Described]],
    admin: AdminClient,
    *,
    redraw: bool,
    as_json: bool,
) -> None:
    """Show the group whenever it has changed, until Ctrl-C. After the first time, an error only replaces the table."""
    current: _Described | str = await look_up(admin)
    shown = None
    async with trio.open_nursery() as nursery:
        await nursery.start(kafka_client.on_interrupt, nursery.cancel_scope.cancel)
        while True:
            if redraw:
                screen.redraw(
                    [current]
                    if isinstance(current, str)
                    else [_summary(name, current), *_tables(current), *_warnings(current)]
                )
            elif current == shown:
                pass
            elif isinstance(current, str):
                screen.warn(current)
            else:
                _show(name, current, as_json=as_json)
            shown = current
            await trio.sleep(WATCH_EVERY_S)
            try:
                current = await look_up(admin)
            except KafkaError as error:
                current = f"group {name} cannot be described at the moment: {error}"


def _show(name: str, described: _Described, *, as_json: bool) -> None:
    group, ends, silent, awaited = described.group, described.ends, described.silent, described.awaited
    for warning in _warnings(described):
        screen.warn(warning)
    if not as_json:
        screen.say(_summary(name, described))
        for line in _tables(described):
            screen.out(line)
        return
    members = [
        {"member": m.member_id, "client": m.client_id, "host": m.host, "epoch": m.epoch}
        | _moves(m)
        | {"silent": None if silent is None else m.member_id in silent}
        | {"awaited": None if awaited is None else m.member_id in awaited}
        for m in group.members
    ]
    fields = {"name": name, "state": group.state, "epoch": group.epoch, "members": members}
    screen.emit({**fields, "partitions": _partitions(group, ends)}, schema="brokerdemo.group/1")


def _warnings(described: _Described) -> list[str]:
    group, ends = described.group, described.ends
    reasons = dict.fromkeys(end.why for end in ends.values() if isinstance(end, Unavailable))
    warnings = [f"some end offsets and lags are unknown: {some(reasons)}"] if reasons else []
    rows = (row for row in _partitions(group, ends) if row["lag"] is not None and row["lag"] < 0)
    if beyond := [partition_name(row["topic"], row["partition"]) for row in rows]:
        warnings.append(f"the committed offset is beyond the end of {some(beyond)}, so the group may skip records")
    return warnings


def _partitions(group: GroupDescription, ends: Ends) -> list[dict[str, Any]]:
    readers = {partition: member for member in group.members for partition in member.partitions}
    rows = []
    for (topic, partition), known_end in sorted(ends.items()):
        offset = group.offsets.get((topic, partition))
        end = None if isinstance(known_end, Unavailable) else known_end
        lag = None if offset is None or end is None else end - offset
        member = readers[topic, partition].member_id if (topic, partition) in readers else None
        rows.append(
            {"topic": topic, "partition": partition, "offset": offset, "end": end, "lag": lag, "member": member}
        )
    return rows


def _summary(name: str, described: _Described) -> str:
    group = described.group
    silent = f", {len(described.silent)} silent" if described.silent else ""
    idle = sum(1 for member in group.members if not member.partitions)
    epoch = "" if group.epoch is None else f", epoch {group.epoch}"
    without = f", {idle} without partitions" if idle else ""
    members = f"{plural(len(group.members), 'member')}{without}{silent}"
    state = group.state.lower().replace("rebalance", " a rebalance")
    return f"group {name}: {state}{epoch}, {members}{_waits_for(described)}"


def _waits_for(described: _Described) -> str:
    """Say whom a rebalance waits for."""
    sample, names = described.sample, _member_names(described.group.members)
    if sample is not None and sample.get("is_storing"):
        return (
            f"; it waits for the followers of its coordinator, broker {sample['coordinator']}, to copy the assignment"
        )
    awaited = [names.get(member, "a new member") for member in described.awaited or ()]
    return f"; it waits for {some(awaited)}" if awaited else ""


def _tables(described: _Described) -> list[str]:
    """Format the table of the partitions and, for the consumer protocol, that of the members."""
    group, ends, silent = described.group, described.ends, described.silent
    names, tables = _member_names(group.members), []
    names |= {member: f"{names[member]} (silent)" for member in names.keys() & (silent or ())}
    columns = ("topic", "partition", "offset", "end", "lag")
    rows = [
        (*("-" if p[key] is None else p[key] for key in columns), names.get(p["member"], "-"))
        for p in _partitions(group, ends)
    ]
    if rows:
        tables += screen.tables((*map(str.upper, columns), "MEMBER"), rows, right=(1, 2, 3, 4))
    if group.epoch is not None and group.members:
        moves = [
            (names[m.member_id], m.epoch, *(" ".join(partitions) or "-" for partitions in _moves(m).values()))
            for m in group.members
        ]
        tables += screen.tables(("MEMBER", "EPOCH", "HAS TO GIVE UP", "WAITS FOR"), moves, right=(1,))
    return [line for table in tables for line in ("", *table)][1:]


def _member_names(members: Sequence[Member]) -> dict[str, str]:
    """Name each member by its client id and its host. If others have the same, add the end of its member id."""
    names = {member.member_id: f"{member.client_id} {member.host}" for member in members}
    counts = Counter(names.values())
    return {member: name if counts[name] == 1 else f"{name} ...{member[-6:]}" for member, name in names.items()}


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
            description="New position: beginning, end, an offset, -N (N records before the end), an ISO 8601 time, or "
            "an age such as 10m.",
        ),
    ],
    topic: Annotated[
        str,
        typer.Option(
            "--topic",
            metavar="TOPIC",
            description="Reset only this topic (default: all topics with committed offsets).",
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
    again = ("groups", "reset-offsets", name, "--to", to, *(("--topic", topic) if topic else ()))

    async def work(admin: AdminClient) -> dict[PartitionKey, int]:
        _, known = await admin.cluster()
        group = await _group_to_reset(admin, name, topic, known)
        if group is not None and group.members:
            why = "they would overwrite the new offsets"
            raise ClusterError(Code.CONFLICT, f"group {name} has members", why, f"stop them, then {suggest(*again)}")
        read = group.offsets if group is not None else {}
        chosen = [(t, number) for t, number in sorted(known) if (t == topic if topic else (t, number) in read)]
        if not chosen:
            why = await kafka_admin.why_missing(admin, topic) if topic else "it has committed no offsets"
            do = suggest("topics", "list") if topic else suggest(*again, "--topic", "TOPIC")
            raise ClusterError(Code.NOT_FOUND, f"group {name} has nothing to reset", why, do)
        offsets = await _places(admin, chosen, begin)
        await admin.commit(name, offsets)
        return offsets

    committed = kafka_admin.ask(
        bootstrap, client_config, f"the offsets of group {name} cannot be set", suggest("groups", "list"), work
    )
    rows = [(*partition, offset) for partition, offset in sorted(committed.items())]
    if as_json:
        partitions = [dict(zip(("topic", "partition", "offset"), row, strict=True)) for row in rows]
        screen.emit({"name": name, "partitions": partitions}, schema="brokerdemo.group_offsets/1")
    else:
        screen.print_table(("TOPIC", "PARTITION", "OFFSET"), rows, right=(1, 2))


async def _group_to_reset(
    admin: AdminClient, name: str, topic: str, known: Container[PartitionKey]
) -> GroupDescription | None:
    """Describe a group, or return None if it does not exist, or if there is no need or no way to describe it."""
    # Asking for a coordinator would create the offsets topic.
    if (OFFSETS_TOPIC, 0) not in known and not await admin.is_forbidden(OFFSETS_TOPIC):
        return None
    if topic and (topic, 0) not in known:
        return None
    try:  # a listing would omit a group that is forbidden, or whose coordinator is down
        return await admin.group(name)
    except KafkaError as error:
        # The coordinator of a streams group decides itself whether it accepts the offsets.
        is_left_to_coordinator = bool(topic) and error.code is ErrorCode.UNSUPPORTED_VERSION
        if error.code is ErrorCode.GROUP_ID_NOT_FOUND or is_left_to_coordinator:
            return None
        raise


async def _places(admin: AdminClient, partitions: list[PartitionKey], begin: Begin) -> dict[PartitionKey, int]:
    """Resolve a position to an offset in each partition, clamped to the log's start and end offsets."""
    first = await admin.offsets(dict.fromkeys(partitions, EARLIEST))
    end = await admin.offsets(dict.fromkeys(partitions, LATEST))
    match begin.place:
        case Place.START:
            return first
        case Place.END:
            wanted = {partition: end[partition] - begin.number for partition in partitions}
        case Place.OFFSET:
            wanted = dict.fromkeys(partitions, begin.number)
        case Place.TIMESTAMP:
            at_time = await admin.offsets(dict.fromkeys(partitions, begin.number))
            wanted = {partition: offset if offset >= 0 else end[partition] for partition, offset in at_time.items()}
        case _:
            assert_never(begin.place)
    return {partition: min(max(offset, first[partition]), end[partition]) for partition, offset in wanted.items()}
