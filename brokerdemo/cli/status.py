"""The commands `status` and `ps`: the state of the cluster, once, live (`--watch`) or as a health check (`--check`)."""

from collections.abc import Sequence
from contextlib import nullcontext
from typing import Annotated, cast

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import PrintedError
from brokerdemo.cli.topics import cells_of, rack_cells
from brokerdemo.cluster import health
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.repairs import harmful_leaders, next_steps, repairs
from brokerdemo.cluster.status_model import as_model
from brokerdemo.common.durations import clock
from brokerdemo.common.errors import Code
from brokerdemo.common.plurals import noun_for
from brokerdemo.common.process_names import processes_name
from brokerdemo.common.suggestions import suggest
from brokerdemo.observe.statements.types import ProcessesAre
from coordination.connect_string import host_and_port
lazy from brokerdemo.cluster.replies import BrokerProcess, BrokerStatus, ExternalStatus, MemberStatus, Status
lazy from brokerdemo.common.event_types import PartitionStatus

_WARNINGS = ("suspect", "fenced", "paused", *health.CHANGING.values())
_STATE_ROLE = {"live": "good", **dict.fromkeys(_WARNINGS, "warn"), "dead": "bad"}


def add(app: typer.Typer) -> None:
    app.command(
        "status",
        epilog=opt.examples(
            "brokerdemo status --watch         # update live until Ctrl-C",
            "brokerdemo status --check         # exit 6 if the cluster is unhealthy",
            "brokerdemo status --json | jq -r .bootstrap",
        ),
    )(status)
    app.command("ps", description="Show detailed status (same as `status --wide`).", hidden=True)(ps)


def status(
    watch: Annotated[bool, typer.Option("--watch", "-w", description="Update the display after each change.")] = False,
    check: Annotated[
        bool, typer.Option("--check", description="Exit with code 6 if the cluster is unhealthy.")
    ] = False,
    wide: Annotated[
        bool, typer.Option("--wide", description="Also show broker epochs, memory use, and all partitions.")
    ] = False,
    as_json: opt.Json = False,
) -> None:
    """Show the state of the brokers and partitions."""
    if watch and check:
        raise opt.usage("--check needs one status, and --watch has no end", suggest("status", "--check"))
    if watch:
        _follow(wide=wide, as_json=as_json)
        return
    reply = opt.client().call(verbs.status())
    _show(reply, wide=wide, as_json=as_json)
    if check and (problems := _problems(reply)):
        raise PrintedError(
            Code.UNHEALTHY, "the cluster is not healthy", "\n".join(problems), suggest("status", "--wide")
        )


def _problems(reply: Status) -> list[str]:
    if not reply.get("external"):
        return health.problems(reply) + health.under_replicated(reply)
    down = (ProcessesAre((broker["id"],), broker["state"]) for broker in reply["brokers"] if broker["state"] != "live")
    return health.lines_of(down) + health.under_replicated(reply)


def ps(as_json: opt.Json = False) -> None:
    status(wide=True, as_json=as_json)


def bootstrap(brokers: Sequence[BrokerProcess]) -> str:
    """Return `bootstrap.servers` for a Kafka client: the live brokers, or all brokers if none is live."""
    live = [broker for broker in brokers if broker.get("state") == "live"]
    addresses = [(broker["host"], broker["port"]) for broker in live or brokers]
    return ",".join(host_and_port(host, port) for host, port in addresses)


def _show(reply: Status, *, wide: bool, as_json: bool) -> None:
    if as_json:
        screen.emit({**reply, "bootstrap": bootstrap(reply["brokers"])})
        return
    for line in _lines(reply, wide=wide):
        screen.out(line)


def _follow(*, wide: bool, as_json: bool) -> None:
    """Print the status now and after each event. On a terminal, redraw it in place."""
    screen.stop_when_output_ends()
    client = opt.client()
    since = client.call(verbs.events())["last_seq"]
    reply = client.call(verbs.status())
    redraw = screen.look().interactive and not as_json

    def draw() -> None:
        if redraw:
            screen.redraw(_lines(reply, wide=wide))
        else:
            _show(reply, wide=wide, as_json=as_json)

    try:
        with (
            screen.alternate_screen() if redraw else nullcontext(),
            client.request(verbs.events(follow=True, since=since)) as answers,
        ):
            draw()
            for _ in answers:
                reply = client.call(verbs.status())
                draw()
    finally:
        if redraw:
            _show(reply, wide=wide, as_json=False)  # leave the last status on the terminal


def _lines(reply: Status, *, wide: bool) -> list[str]:
    """Format the status as lines. `wide` adds broker columns and the partition table."""
    if reply.get("external"):
        return _external_lines(cast("ExternalStatus", reply), wide=wide)
    paint = screen.look().paint
    brokers = reply["brokers"]
    partitions = health.partitions_of(reply["topics"])
    lines = [_headline(reply), _health_line(reply, partitions)]
    if members := reply["coordination"].get("members"):
        lines.append("   ".join(f"{name} {_role(member)}" for name, member in members.items()))
    lines += _prober_lines(reply)
    lines += [paint(f"UNSAFE  {text}", "bad") for text in reply.get("unsafe", ())]
    lines += _broker_lines(brokers, reply["controller"]["id"], wide=wide)
    if remote := [str(broker["id"]) for broker in brokers if not broker.get("local", True)]:
        lines.append(paint(f"on another host: {noun_for(len(remote), 'broker')} {', '.join(remote)}", "dim"))
    with_internal = partitions | health.partitions_of(reply.get("internal_topics", []))
    if wide and with_internal:
        racks = {broker["id"]: broker["rack"] for broker in brokers if broker["rack"]}
        lines += _partition_lines(with_internal, racks)
    if problems := health.problems(reply) + health.orphan_lines(reply):
        lines += ["", *(paint(screen.typeable(f"! {text}"), "warn") for text in problems)]
    return lines + _moves(reply) + _next_steps(reply)


def _headline(reply: Status) -> str:
    """Format the cluster's name, its uptime, its controller, and the number of brokers in each state."""
    paint, controller = screen.look().paint, reply["controller"]
    states = [health.state_of(broker) for broker in reply["brokers"]]
    # A fenced broker is `suspect` in JSON, so "0 suspect" beside it would contradict that.
    shown_at_zero = ("live", "dead") if "fenced" in states else ("live", "suspect", "dead")
    counts = "  ".join(
        paint(f"{states.count(state)} {state}", role if state in states else "dim")
        for state, role in _STATE_ROLE.items()
        if state in states or state in shown_at_zero
    )
    if controller["id"] is None:
        who = paint("no controller", "bad")
    else:
        who = f"controller {controller['id']} (epoch {controller['epoch']})"
    return f"{paint(reply['cluster'], 'strong')}   up {clock(reply['uptime_ms'])}   {who}   {counts}"


def _health_line(reply: Status, partitions: dict[str, PartitionStatus]) -> str:
    """Format the numbers of degraded partitions, and the state of the coordination service."""
    paint, service = screen.look().paint, reply["coordination"]
    under, offline = health.degraded(partitions.values())
    trouble = "" if service["state"] == "connected" else paint(f" {service['state']}", "bad")
    parts = [
        f"partitions {len(partitions)}",
        paint(f"under-replicated {under}", "warn" if under else "dim"),
        paint(f"offline {offline}", "bad" if offline else "dim"),
        f"coordination {service['mode']} {service['connect']}{trouble}",
    ]
    return "   ".join(parts)


def _prober_lines(reply: Status) -> list[str]:
    paint, prober = screen.look().paint, reply.get("prober")
    if not prober:
        return []
    rate = f"{prober['rate_per_s']:g} writes/s to {prober['topic']}"
    reached = prober.get("reached_per_s")
    if reached is not None:
        rate += paint(f"   only {reached:g}/s are reached; the rest is skipped", "warn")
    elif reply.get("faults"):
        rate = f"at least {rate}"  # it writes faster during a fault
    return [f"prober {rate}", *(paint(text, "bad") for text in health.lines_of(health.stalled(reply)))]


def _next_steps(reply: Status) -> list[str]:
    """Suggest the commands that repair this host's processes, except those that earlier lines have advice for."""
    covered = {due["broker"] for due in reply.get("replica_moves_due", ()) if due["reason"] == "broker_lost"}
    commands, harmful = next_steps(reply, covered), harmful_leaders(reply)
    lines = [f"  next: {'     '.join(commands)}"] if commands else []
    if harmful:
        lines.append(f"  keep {processes_name(harmful)} down until another replica leads, or more records are lost")
    return [screen.typeable(line) for line in lines]


def _external_lines(reply: ExternalStatus, *, wide: bool) -> list[str]:
    """Format the status of an external cluster that a scenario or a test is using."""
    paint, controller = screen.look().paint, reply["controller"]
    partitions = health.partitions_of([*reply["topics"], *reply["internal_topics"]])
    under, offline = health.degraded(partitions.values())
    rows = [(b["id"], b["state"], host_and_port(b["host"], b["port"])) for b in reply["brokers"]]
    head, *brokers = screen.table(("ID", "STATE", "ADDRESS"), rows, right=(0,))
    return [
        f"{paint('external cluster', 'strong')}   controller {controller['id'] if controller else 'unknown'}",
        f"partitions {len(partitions)}   under-replicated {under}   offline {offline}",
        f"topics of the run: {', '.join(reply['run_topics']) or 'none'}",
        "",
        paint(head, "dim"),
        *brokers,
        *(_partition_lines(partitions, {}) if wide and partitions else ()),
    ]


def _partition_lines(partitions: dict[str, PartitionStatus], racks: dict[int, str]) -> list[str]:
    rows = [(name, *cells_of(partition), *rack_cells(partition, racks)) for name, partition in partitions.items()]
    header = ("PARTITION", "LEADER", "EPOCH", "REPLICAS", "IN SYNC", *(["RACKS"] if racks else []))
    head, *lines = screen.table(header, rows, right=(1, 2))
    return ["", screen.look().paint(head, "dim"), *lines]


def _role(member: MemberStatus) -> str:
    """Format the role of a coordination ensemble member, or its state if it is not live."""
    if member["state"] != "live":
        return str(member["state"])
    role = member.get("role", "")
    return f"leader (epoch {member['epoch']})" if role == "leader" else role


def _moves(reply: Status) -> list[str]:
    """Describe the replica moves, and suggest how to bring back a lost broker before its replicas move."""
    paint = screen.look().paint
    lines = [paint(f"  {text}", "accent") for text in health.lines_of(health.planned(reply, as_model(reply)))]
    for number, due in enumerate(reply.get("replica_moves_due", ())):  # these are the first lines
        if due["reason"] == "broker_lost" and (commands := _repairs(reply, due["broker"])):
            lines[number] += screen.typeable(f": {', then '.join(commands)}")
    return lines


def _repairs(reply: Status, broker: int) -> list[str]:
    """Return the commands that would bring a lost broker back. There are none for a broker of another host."""
    local = [listed for listed in reply["brokers"] if listed["id"] == broker and listed.get("local", True)]
    states: dict[int | str, str] = {listed["id"]: health.state_of(listed) for listed in local}
    return repairs([broker], states, reply.get("faults", ()), harmful_leaders(reply))


def _broker_lines(brokers: list[BrokerStatus], controller: int | None, *, wide: bool) -> list[str]:
    header = ["ID", "STATE", "ROLE", "LEADS", "FOLLOWS", "PID", "ADDRESS", "UPTIME"]
    has_racks = any(broker["rack"] for broker in brokers)
    if wide or has_racks:
        header += ["EPOCH", "RACK", "RSS"] if wide else ["RACK"]
    rows = []
    for b in brokers:
        row = [
            b["id"],
            health.state_of(b),
            "controller" if b["id"] == controller else "-",
            b["leads"],
            b["follows"],
            b["pid"] or "-",
            host_and_port(b["host"], b["port"]) if b["port"] else "-",
            clock(b["uptime_ms"]) if "uptime_ms" in b else "-",
        ]
        if wide:
            row += [b["epoch"] or "-", b["rack"] or "-", f"{b['rss_mib']:.0f} MiB" if b.get("rss_mib") else "-"]
        elif has_racks:
            row.append(b["rack"] or "-")
        rows.append(row)
    paint, lines = screen.look().paint, []
    for head, *drawn in screen.tables(header, rows, right=(0, 3, 4, 5)):
        lines += ["", paint(head, "dim")]
        for line, state in zip(drawn, map(health.state_of, brokers), strict=True):
            lines.append(line.replace(f"  {state} ", f"  {paint(state, _STATE_ROLE[state])} ", 1))
    return lines
