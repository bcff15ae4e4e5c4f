"""The commands `cut`, `slow`, `disk` and `on`, which cause faults that last, and `heal`, which ends them."""

from typing import Annotated, Any

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.observe.fault_kinds import lasting_fault


def _target(metavar: str, help_: str) -> Any:
    return typer.Argument(metavar=metavar, help=help_, show_default=False, autocompletion=opt.complete_targets)


OneWay = Annotated[bool, typer.Option("--one-way", help="Only what A sends.")]
For = Annotated[str, typer.Option("--for", metavar="DURATION", help="Heal by itself after this.")]

FAULTS_AT_A_REQUEST = """\b
Faults, before or after the request takes effect:
  before|after:drop          close the connection
  before|after:ERROR_NAME    respond with an error that Kafka can return there
  after:delay=3s             send the response late
  after:throttle=3s          throttle the client, as a quota does
  before|after:kill_broker   kill the broker that has the request
  after:kill_leader_ahead    kill the leader before its followers fetch
  before|after:kill_client   hold the request or response, and kill --pid
  before:expel               remove the member from its group
  before:expire              time out the open transaction

"""


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo cut 1 2                          # they do not reach each other",
            "brokerdemo cut leader:demo/0 coordination   # its session will time out",
            "brokerdemo cut controller --for 3s          # from brokers and clients",
            "brokerdemo cut 2 clients --one-way          # it hears them, and is silent",
        )
    )(cut)
    app.command(
        epilog=opt.examples(
            "brokerdemo slow 1 2 50ms                # in each direction",
            "brokerdemo slow 2 200ms --jitter 50ms   # all links of broker 2",
        )
    )(slow)
    app.command(
        epilog=opt.examples(
            "brokerdemo disk leader:demo/0 full       # others take over, and it stops",
            "brokerdemo disk 2 slow 200ms --for 10s   # each write takes longer",
        )
    )(disk)
    app.command(
        epilog=FAULTS_AT_A_REQUEST
        + opt.examples(
            "brokerdemo on 'Produce#3:after:drop' --topic orders",
            "brokerdemo on OffsetCommit:before:NOT_COORDINATOR --times 5",
            "brokerdemo on EndTxn:after:kill_client --pid 4711",
        )
    )(on)
    app.command(epilog=opt.examples("brokerdemo heal", "brokerdemo heal f7"))(heal)


def cut(
    a: Annotated[str, _target("A", "A target as for `kill`, or `clients`: every Kafka client outside.")],
    b: Annotated[str, typer.Argument(metavar="[B]", help="The other end of the link; without it, everybody.")] = "",
    one_way: OneWay = False,
    for_: For = "",
    as_json: opt.Json = False,
) -> None:
    """Cut links. Nothing arrives, connections stay open, and new ones hang."""
    _inject("cut", for_, as_json, targets=a, peers=b or None, one_way=one_way)


def slow(
    words: Annotated[
        list[str], _target("A [B] DELAY", "The ends of a link as for `cut`, and how late everything arrives, as 50ms.")
    ],
    jitter: Annotated[str, typer.Option("--jitter", metavar="DURATION", help="Vary the delay by so much.")] = "",
    one_way: OneWay = False,
    for_: For = "",
    as_json: opt.Json = False,
) -> None:
    """Delay everything on links."""
    if not 2 <= len(words) <= 3:
        raise opt.usage("slow takes one or two ends of a link, and a delay", "brokerdemo slow 1 2 50ms")
    a, *b, delay = words
    delay_ms, jitter_ms = opt.duration_ms(delay, "DELAY"), opt.duration_ms(jitter, "--jitter")
    _inject("slow", for_, as_json, targets=a, peers=b or None, one_way=one_way, delay_ms=delay_ms, jitter_ms=jitter_ms)


def disk(
    target: Annotated[str, _target("TARGET", "A target as for `kill`.")],
    kind: Annotated[str, typer.Argument(metavar="slow|full|failing", help="What writes meet.", show_default=False)],
    delay: Annotated[str, typer.Argument(metavar="[DELAY]", help="How long a slow write takes, as 200ms.")] = "",
    for_: For = "",
    as_json: opt.Json = False,
) -> None:
    """Make the disk of a process slow, full or failing."""
    _inject("disk", for_, as_json, targets=target, kind=kind, delay_ms=opt.duration_ms(delay, "DELAY"))


def on(
    point: Annotated[
        str,
        typer.Argument(metavar="REQUEST#NTH:WHEN:FAULT", help="Such as 'Produce#3:after:drop'.", show_default=False),
    ],
    topic: Annotated[str, typer.Option("--topic", metavar="NAME", help="Count only requests for this topic.")] = "",
    group: Annotated[str, typer.Option("--group", metavar="ID", help="Count only requests for this group.")] = "",
    client: Annotated[str, typer.Option("--client", metavar="ID", help="Count only requests of this client id.")] = "",
    times: Annotated[str, typer.Option("--times", metavar="N", help="Strike N requests in a row.")] = "1",
    pid: Annotated[str, typer.Option("--pid", metavar="PID", help="The process that kill_client kills.")] = "",
    as_json: opt.Json = False,
) -> None:
    """Arm a fault at an exact Kafka request."""
    if (":kill_client" in point) != bool(pid):
        what = "--pid is only for the fault kill_client" if pid else "kill_client needs --pid, the process to kill"
        raise opt.usage(what, "brokerdemo on OffsetCommit:before:kill_client --pid 4711")
    if topic and "@" in point:
        raise opt.usage(f"{point!r} names a topic already", "leave out --topic")
    armed = opt.client().call(
        "on", at=f"{point}@{topic}" if topic else point, group=group, client=client,
        times=opt.whole(times, "--times", 1), pid=opt.whole_if_given(pid, "--pid", 2),
    )  # fmt: skip
    if as_json:
        screen.emit({"faults": [armed]}, schema="brokerdemo.faults/1")
    else:
        screen.out(f"{armed['fault']}  {lasting_fault(armed)}")
        screen.say(f"  after the strike: brokerdemo timeline     to disarm it: brokerdemo heal {armed['fault']}")


def _inject(verb: str, for_: str, as_json: bool, **args: Any) -> None:
    for_ms = opt.duration_ms(for_, "--for")
    faults = opt.client().call(verb, **args, for_ms=for_ms)["faults"]
    if as_json:
        screen.emit({"faults": faults}, schema="brokerdemo.faults/1")
        return
    for fault in faults:
        more = screen.typeable(f"brokerdemo timeline {fault['fault']}")
        screen.out(f"{fault['fault']}  {lasting_fault(fault)}   {more}")


def heal(
    faults: Annotated[
        list[str] | None, typer.Argument(metavar="[FAULT]", help="A fault, such as f7 or r1; without one, all.")
    ] = None,
    as_json: opt.Json = False,
) -> None:
    """End faults of the network, of disks and of requests."""
    found = opt.client().call("heal", faults=faults or None)
    if as_json:
        screen.emit(found, schema="brokerdemo.heal/1")
    else:
        screen.out(f"healed: {', '.join(found['healed'])}" if found["healed"] else "there was nothing to heal")
