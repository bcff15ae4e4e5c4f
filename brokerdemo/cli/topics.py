"""`brokerdemo topics create|list|describe|alter|delete|rebalance`, modelled on Kafka's `kafka-topics`."""

from collections.abc import Collection, Mapping
from typing import Annotated, Any

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.config import ask
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.health import degraded, partitions_of
from brokerdemo.common.plurals import plural, some
from brokerdemo.common.process_names import processes_are, processes_name
from brokerdemo.common.suggestions import suggest
lazy from brokerdemo.cli import kafka_admin
lazy from brokerdemo.cluster.kafka_admin import wait_led
lazy from brokerdemo.cluster.replies import DescribedTopic
lazy from brokerdemo.common.event_types import PartitionStatus
lazy from brokerdemo.kafka.client.admin import AdminClient


def add(app: typer.Typer) -> None:
    create_it = "brokerdemo topics create orders -p 12 -r 3"
    topics = typer.Typer(
        no_args_is_help=True,
        rich_markup_mode=None,
        epilog=opt.examples(create_it, "brokerdemo topics describe orders --format kafka"),
    )
    topics.command(epilog=opt.examples(create_it, "brokerdemo topics create t -c retention=1h"))(create)
    topics.command("list")(list_)
    topics.command(epilog=opt.examples("brokerdemo topics describe demo --format kafka"))(describe)
    topics.command(
        epilog=opt.examples(
            "brokerdemo topics alter orders -p 12", "brokerdemo topics alter orders -c retention=10m --unset segment.ms"
        )
    )(alter)
    topics.command(epilog=opt.examples("brokerdemo topics delete orders --yes"))(delete)
    topics.command(epilog=opt.examples("brokerdemo topics rebalance"))(rebalance)
    app.add_typer(topics, name="topics", description="Manage topics.")


def create(
    name: Annotated[str, typer.Argument(metavar="NAME", description="Topic name.", show_default=False)],
    partitions: Annotated[
        str, typer.Option("-p", "--partitions", metavar="N", description="Number of partitions.")
    ] = "6",
    rf: Annotated[
        str,
        typer.Option(
            "-r", "--replication-factor", "--rf", metavar="N", description="Number of replicas per partition."
        ),
    ] = "3",
    config: Annotated[
        list[str] | None,
        typer.Option("-c", "--config", metavar="KEY=VALUE", description="Set a topic setting (repeatable)."),
    ] = None,
    within: opt.Within = "",
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
) -> None:
    """Create a topic.

    Waits until every partition has a leader.
    """
    reply = ask(
        verbs.topics_create(
            name=name,
            partitions=opt.whole(partitions, "--partitions", 1, opt.INT32_MAX),
            rf=opt.whole(rf, "--replication-factor", 1, verbs.RF_MAX),
            configs=opt.pairs(config or [], suggest("topics", "create", name, "-c", "retention=1h")),
            within_ms=opt.duration_ms(within, "--within"),
        ),
        bootstrap,
        client_config,
    )
    if as_json:
        screen.emit(reply, schema="brokerdemo.topic/1")
    else:
        size = plural(int(partitions), "partition")
        screen.out(f"topic {name}: {size}, replication factor {rf}, ready after {reply['ms']:.1f} ms")


def list_(bootstrap: opt.Bootstrap = "", client_config: opt.ClientConfig = "", as_json: opt.Json = False) -> None:
    """List topics and the health of their partitions."""
    reply = ask(verbs.topics_list(), bootstrap, client_config)
    if as_json:
        screen.emit(reply, schema="brokerdemo.topics/1")
        return
    if not reply["topics"]:
        visible = " that this user may see" if client_config else ""
        screen.say(f"no topics{visible}.   create one: {suggest('topics', 'create', 'orders', '-p', '6', '-r', '3')}")
        return
    rows = [
        (topic["name"], len(parts), _replication_factor(parts), *degraded(parts))
        for topic in reply["topics"]
        for parts in [topic["partitions"]]
    ]
    screen.print_table(("TOPIC", "PARTITIONS", "RF", "UNDER-REPLICATED", "OFFLINE"), rows, right=(1, 2, 3, 4))


def _replication_factor(partitions: Collection[PartitionStatus]) -> int:
    return max((len(partition["replicas"]) for partition in partitions), default=0)


def describe(
    name: Annotated[str, typer.Argument(metavar="NAME", description="Topic name.", show_default=False)],
    style: Annotated[
        str,
        typer.Option(
            "--format", metavar="table|kafka|json", description="Output format; kafka matches kafka-topics --describe."
        ),
    ] = "table",
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
) -> None:
    """Show the leader, replicas and ISR of each partition."""
    if style not in ("table", "kafka", "json"):
        raise opt.usage(
            f"--format {style!r}: choose from table, kafka and json",
            suggest("topics", "describe", name, "--format", "kafka"),
        )
    if as_json and style == "kafka":
        raise opt.usage("--format kafka contradicts --json", suggest("topics", "describe", name, "--json"))
    topic = ask(verbs.topics_describe(name=name), bootstrap, client_config)
    if as_json or style == "json":
        screen.emit(topic, schema="brokerdemo.topic/1")
        return
    config = [f"{key}={value}" for key, value in sorted(topic["config"].items())]
    if style == "kafka":
        _print_as_kafka(topic, config)
        return
    racks = {int(broker): rack for broker, rack in topic["racks"].items()}
    rows = []
    for partition in topic["partitions"]:
        missing = [broker for broker in partition["replicas"] if broker not in partition["isr"]]
        troubles = ["offline"] if partition["leader"] < 0 else []
        if troubles and (awaited := partition.get("waiting_for")):
            troubles.append(f"waiting for {processes_name(awaited)}")
        elif missing:
            troubles.append(f"{processes_are(missing)} not in sync")
        if len(set(racks.values())) > 1 and shared_rack(partition["replicas"], racks):
            troubles.append("all replicas are in one rack")
        rows.append((partition["partition"], *cells_of(partition), *rack_cells(partition, racks), ", ".join(troubles)))
    header = ("PARTITION", "LEADER", "EPOCH", "REPLICAS", "IN SYNC", *(["RACKS"] if racks else []), "")
    screen.print_table(header, rows, right=(0, 1, 2))
    for setting in config:
        screen.out(f"config {setting}")


def cells_of(partition: PartitionStatus) -> tuple[object, ...]:
    """Return a partition's table cells: leader, leader epoch, replicas and ISR."""
    leader = partition["leader"] if partition["leader"] >= 0 else "none"
    return leader, partition["leader_epoch"], screen.ids(partition["replicas"]), screen.ids(partition["isr"])


def rack_cells(partition: PartitionStatus, racks: Mapping[int, str]) -> list[str]:
    """Return the cell with the racks of a partition's replicas, or no cell if the cluster has no racks."""
    return [",".join(racks.get(broker, "-") for broker in partition["replicas"])] if racks else []


def shared_rack(replicas: Collection[int], racks: Mapping[int, str]) -> str | None:
    """Return the rack that has all of several replicas, or None if there is none."""
    used = {racks.get(broker) for broker in replicas}
    return used.pop() if len(replicas) > 1 and len(used) == 1 else None


def _print_as_kafka(topic: DescribedTopic, config: list[str]) -> None:
    """Print a topic in the format of `kafka-topics --describe`."""
    name, partitions = f"Topic: {topic['name']}", topic["partitions"]
    rf = f"ReplicationFactor: {_replication_factor(partitions)}"
    lines = [[name, "TopicId: -", f"PartitionCount: {len(partitions)}", rf, f"Configs: {','.join(config)}"]]
    for partition in partitions:
        leader, _epoch, replicas, isr = cells_of(partition)
        number = f"Partition: {partition['partition']}"
        lines.append(["", name, number, f"Leader: {leader}", f"Replicas: {replicas}", f"Isr: {isr}"])
    screen.document("\n".join(map("\t".join, lines)))  # unlike `out`, `document` preserves tabs


def alter(
    name: Annotated[str, typer.Argument(metavar="NAME", description="Topic name.", show_default=False)],
    partitions: Annotated[
        str,
        typer.Option(
            "-p", "--partitions", metavar="N", description="New partition count; must exceed the current one."
        ),
    ] = "",
    config: Annotated[
        list[str] | None,
        typer.Option("-c", "--config", metavar="KEY=VALUE", description="Set a topic setting (repeatable)."),
    ] = None,
    unset: Annotated[
        list[str] | None, typer.Option("--unset", metavar="KEY", description="Remove a topic setting (repeatable).")
    ] = None,
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
    within: opt.Within = "",
) -> None:
    """Add partitions to a topic or change its settings."""
    example = suggest("topics", "alter", name, "-p", "12", "-c", "retention=10m")
    count = opt.whole_if_given(partitions, "--partitions", 1, opt.INT32_MAX)
    settings: dict[str, str | None] = {**opt.pairs(config or [], example), **dict.fromkeys(unset or ())}
    if both := sorted(opt.pairs(config or [], example).keys() & (unset or ())):
        raise opt.usage(f"{both[0]} is both set and unset", example)
    if not count and not settings:
        raise opt.usage("nothing to change", example)
    within_ms = opt.duration_ms(within, "--within")
    reply: dict[str, Any] = {"name": name}
    if settings:
        call = verbs.config_set(scope=f"topic:{name}", settings=settings, within_ms=within_ms)
        reply["settings"] = ask(call, bootstrap, client_config)["settings"]
    if count:
        reply["partitions"] = count
        what, do = f"topic {name} cannot get more partitions", suggest("topics", "describe", name)

        async def add_partitions(admin: AdminClient) -> None:
            await admin.create_partitions(name, count)
            await wait_led(admin, name, count, within_ms)

        kafka_admin.ask(bootstrap, client_config, what, do, add_partitions, within_ms, name)
    if as_json:
        screen.emit(reply, schema="brokerdemo.topic_altered/1")
        return
    for key, value in reply.get("settings", {}).items():
        screen.out(f"topic {name}: {key}" + (f"={value}" if value is not None else " unset"))
    if count:
        screen.out(f"topic {name}: {plural(count, 'partition')}, each with a leader")
        screen.say("  records stay where they are, so a key may now go to another partition than before")


def delete(
    name: Annotated[str, typer.Argument(metavar="NAME", description="Topic name.", show_default=False)],
    yes: Annotated[bool, typer.Option("-y", "--yes", description="Skip the confirmation prompt.")] = False,
    within: opt.Within = "",
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
) -> None:
    """Delete a topic and all its records."""
    if not yes:
        opt.confirm(f"Delete topic {name}?", suggest("topics", "delete", name, "-y"))
    within_ms = opt.duration_ms(within, "--within")
    reply = ask(verbs.topics_delete(name=name, within_ms=within_ms), bootstrap, client_config)
    if as_json:
        screen.emit(reply, schema="brokerdemo.topic_deleted/1")
    else:
        screen.out(f"topic {name} is gone")


def rebalance(within: Annotated[str, opt.timeout("10m")] = "", as_json: opt.Json = False) -> None:
    """Balance the replicas and leaders of each topic, and their totals, across the live brokers.

    Moves as few replicas as possible, and waits until the moves are complete.
    """
    within_ms = opt.duration_ms(within, "--within")
    reply = opt.client().call(verbs.topics_rebalance(within_ms=within_ms), screen.say_step)
    if as_json:
        screen.emit(reply, schema="brokerdemo.rebalance/1")
        return
    for name, replicas in reply["partitions"].items():
        screen.out(f"{name}  replicas {screen.ids(replicas)}")
    moved = f"{plural(reply['moves'], 'replica')} moved in {reply['ms']:.0f} ms"
    screen.out(moved if reply["partitions"] else "nothing to move: replicas and leaders are spread evenly already")
    now = partitions_of(opt.client().call(verbs.topics_list())["topics"])
    if unelected := [name for name, row in now.items() if row["leader"] != row["replicas"][0]]:
        say_unelected(unelected)


def say_unelected(partitions: Collection[str]) -> None:
    """Name the step that gives these partitions their preferred leaders without the controller's delay."""
    screen.say(f"  the first replica does not lead {some(partitions)} yet; to elect it now: {suggest('elect')}")
