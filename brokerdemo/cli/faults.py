"""The commands `cut`, `slow` and `disk`, and `heal`, which removes their faults and those of `on`."""

import re
from collections.abc import Mapping
from typing import Annotated, Any

import typer

from brokerdemo.cli import kill, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.durations import readable_ms
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.process_names import processes_are
from brokerdemo.common.suggestions import suggest
from brokerdemo.faults.active import lasting_fault, without_further_parts
from brokerdemo.faults.base import DiskFault
from brokerdemo.faults.kinds import KINDS, CertificateExpiry, EndpointOutage, Revocation, Rotation
lazy from brokerdemo.cluster.health import not_repaired
lazy from brokerdemo.cluster.repairs import harmful_leaders, paused_servers
lazy from brokerdemo.observe.fault_report import FaultReport
lazy from brokerdemo.observe.statements import measurements
lazy from brokerdemo.observe.statements.types import NoClients
lazy from brokerdemo.observe.statements.wording import say

REPAIR_WITHIN_MS = 10_000
"""For how long `disk corrupt` waits for the repair. A broker needs longer to find damage in a large log."""


def _target(metavar: str, help_: str) -> Any:
    return typer.Argument(metavar=metavar, description=help_, autocompletion=opt.complete_targets)


OneWay = Annotated[bool, typer.Option("--one-way", description="Affect only the traffic that A sends.")]
For = Annotated[
    str, typer.Option("--for", metavar="DURATION", description="Heal the fault automatically after this duration.")
]
_CREDENTIALS = {kind.example[-1]: kind.key for kind in (Rotation, EndpointOutage, CertificateExpiry)}
_RIGHT = re.compile(r"([\w,]+):(?:cluster|(topic|group|transactional_id):(.+?)(\*?))")
_DISK_FAULTS = {kind.word(): kind.summary for kind in KINDS.values() if issubclass(kind, DiskFault)}
_DISK_FAULTS_HELP = "; ".join(f"`{word}` {summary}" for word, summary in _DISK_FAULTS.items()) + "."


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo cut 1 2                          # partition broker 1 from 2",
            "brokerdemo cut leader:demo/0 coordination   # its session will expire",
            "brokerdemo cut controller --for 3s          # isolate it for 3 seconds",
            "brokerdemo cut 2 clients --one-way          # block only its responses",
            "brokerdemo cut client:shop                  # isolate one Kafka client",
            "brokerdemo cut User:shop password           # rotate its password",
            "brokerdemo cut User:shop Write:topic:demo   # revoke a right",
            "brokerdemo cut User:shop 'Read:group:g*'    # the same, for a prefix",
            "brokerdemo cut clients token-endpoint       # stop issuing OAuth tokens",
            "brokerdemo cut clients certificates         # expire client certificates",
        )
    )(cut)
    app.command(
        epilog=opt.examples(
            "brokerdemo slow 1 2 50ms                # add 50 ms in each direction",
            "brokerdemo slow 2 200ms --jitter 50ms   # all links of broker 2",
        )
    )(slow)
    app.command(
        epilog=opt.examples(
            "brokerdemo disk leader:demo/0 full       # it exits at its next write",
            "brokerdemo disk 2 slow 200ms --for 10s   # add 200 ms to each write",
            "brokerdemo disk 2 corrupt                # damage a log, time its repair",
        )
    )(disk)
    app.command(epilog=opt.examples("brokerdemo heal", "brokerdemo heal f7"))(heal)


def cut(
    a: Annotated[
        str,
        _target("A", "One end of the link: a target (see `kill --help`), `clients`, `client:ID` or `User:NAME`."),
    ],
    b: Annotated[
        str,
        typer.Argument(
            metavar="[B]", description="The other end (default: everything that A is connected to), or a credential."
        ),
    ] = "",
    one_way: OneWay = False,
    for_: For = "",
    as_json: opt.Json = False,
) -> None:
    """Cut network links, or take a credential away from clients.

    No traffic gets through: existing connections stay open, and new ones hang. The fault lasts until you run `heal`.
    \f
    A leader that is cut from the coordination service stops acknowledging writes a third of the session timeout before
    it is replaced. With `--like-kafka`, or if the latency to the service exceeds that margin, the old and the new
    leader can overlap, and writes with `acks=1` are lost. Writes with `acks=all` are always safe, because the old
    leader can neither replicate them nor shrink the ISR.

    Links to an external coordination service, and IPv6 links, cannot be cut. A cut leaks in two cases: a process that
    dies while it is cut off resets its connections, and a process that is cut off while it is paused may send a few
    packets when it resumes.

    `cut client:shop` also works while a broker is dead, and applies to brokers that start later. A broker recognises
    the client by its requests, so TCP and TLS handshakes still succeed. The command warns if no client with that id is
    connected. A test fails if none was connected at the start or at the end of the block. All of this holds for
    `slow client:shop` too.

    A credential is `password`, `token-endpoint`, `certificates`, or a right: `OPERATIONS:TYPE:NAME`, such as
    `Read,Write:topic:orders*` for a prefix, or `Alter:cluster`. A rotated password is random, and is written to the
    generated client files if they have that user. `timeline` names the clients that were refused, and those whose open
    connections still depend on the old credential. After `heal`, the old credential works again. These faults change no
    stored user or ACL, and end with the cluster.
    """
    if b in _CREDENTIALS:
        _inject(_CREDENTIALS[b], for_, as_json, targets=a, one_way=one_way)
    elif a.startswith("User:") or _RIGHT.fullmatch(b):
        _inject(Revocation.key, for_, as_json, targets=a, one_way=one_way, acl=_right(b))
    else:
        _inject("cut", for_, as_json, targets=a, peers=b or None, one_way=one_way)


def _right(text: str) -> dict[str, Any]:
    """Convert `OPERATIONS:TYPE:NAME` to an entry of `[[acls]]`."""
    if not (found := _RIGHT.fullmatch(text)):
        what = "a user can be cut from `password`, or from a right, written as OPERATIONS:TYPE:NAME"
        raise opt.usage(what, suggest(*Revocation.example))
    operations, kind, name, star = found.groups()
    return {"operations": operations.split(","), kind or "cluster": name or True, "prefixed": bool(star)}


def slow(
    words: Annotated[
        list[str],
        _target("A [B] DELAY", "The ends of the link (see `cut --help`), and the latency to add, such as 50ms."),
    ],
    jitter: Annotated[
        str, typer.Option("--jitter", metavar="DURATION", description="Vary the latency randomly by up to this much.")
    ] = "",
    one_way: OneWay = False,
    for_: For = "",
    as_json: opt.Json = False,
) -> None:
    """Add latency to network links.

    The fault lasts until you run `heal`.
    \f
    The cluster tolerates a delay of up to a tenth of `session.timeout.ms`. Between brokers, the delay must also stay
    within a tenth of `replica.lag.time.max.ms`. Up to these limits, the
    [simulation](../../ARCHITECTURE.md#the-simulation) requires writes, offset commits, transactions, elections and
    moves to finish while the link is still slow. To use a longer delay without side effects, raise both settings.

    Beyond the limits, followers leave the ISR. Replies from the coordination service also arrive too late to assure a
    broker that it is still registered, so it fences itself and serves no clients. Its heartbeats might keep its session
    alive, and then nobody would replace it. The broker therefore stops its heartbeats after three session timeouts in
    that state. Its session expires, and other brokers take over.
    """
    if not 2 <= len(words) <= 3 or not words[-1]:
        raise opt.usage("slow takes one or two ends of a link, and a delay", suggest("slow", "1", "2", "50ms"))
    target, *peers, delay = words
    delays = {"delay_ms": opt.duration_ms(delay, "DELAY"), "jitter_ms": opt.duration_ms(jitter, "--jitter")}
    _inject("slow", for_, as_json, targets=target, peers=peers or None, one_way=one_way, **delays)


def disk(
    target: Annotated[str, _target("TARGET", "The process whose disk is affected (see `kill --help`).")],
    kind: Annotated[str, typer.Argument(metavar="|".join(_DISK_FAULTS), description=_DISK_FAULTS_HELP)],
    delay: Annotated[
        str,
        typer.Argument(metavar="[DELAY]", description="For `slow`: the latency to add to each write, such as 200ms."),
    ] = "",
    for_: For = "",
    what: Annotated[
        str,
        typer.Option(
            "--what", metavar="PART", description="For `corrupt`: record, index or segment (default: the seed chooses)."
        ),
    ] = "",
    lose_data: Annotated[
        bool, typer.Option("--lose-data", description="For `corrupt`: damage even the last whole copy of a partition.")
    ] = False,
    as_json: opt.Json = False,
) -> None:
    """Simulate a disk fault, such as a slow or full disk.

    A process with a full or failing disk exits at its next write.
    \f
    `corrupt` takes one running or dead broker. It damages the partition that a target such as `leader:demo/0` names, or
    else one that has records, preferably of your topics. It flips a bit in a record batch or an index, or fills the
    beginning of a segment with zeros. `up --seed` makes its choices repeatable. It refuses unless another live broker
    has a whole replica in sync, and damages only records that such a replica has. It then waits up to 10 s for the
    repair, except if the broker is not live, and with `--lose-data` or `--like-kafka`.

    Before it exits with code 7, a broker logs the error and hands over its leaderships. A coordination server exits
    too, as ZooKeeper does, but is restarted automatically.

    A broker with a slow disk fences itself if one write takes more than two thirds of the session timeout. Shorter
    writes can block it too, if dozens of partitions get records at once. Once writes have kept the broker fenced or
    unresponsive for three session timeouts, it emits `session_given_up` and stops its heartbeats, so that its session
    expires. It keeps its session if it is the only live broker, or if it is merely short of CPU time.
    """
    parameters = {"delay_ms": opt.duration_ms(delay, "DELAY"), "what": what or None, "lose_data": lose_data or None}
    _inject("disk", for_, as_json, targets=target, kind=kind, **parameters)


def _after_repair(fault: FaultReport, *, may_be_last_copy: bool) -> FaultReport:
    """Return the report of a damaged log, after waiting for its repair if that is to be expected."""
    client = opt.client()
    status = client.call(verbs.status(brief=True))
    is_live = any(broker["id"] == fault["target"] and broker["state"] == "live" for broker in status["brokers"])
    if is_live and not status.get("like_kafka") and not may_be_last_copy:
        recovered = {"event": "fault_recovered", "fault": fault["fault"]}
        try:
            client.call(verbs.await_(event=recovered, since=0, within_ms=REPAIR_WITHIN_MS))
        except ClusterError as error:
            if error.code != Code.TIMED_OUT:
                raise
            waited, later = readable_ms(REPAIR_WITHIN_MS), suggest("timeline", fault["fault"])
            screen.say(f"Stopped waiting for the repair after {waited}. To look again: {later}")
    return client.call(verbs.timeline(fault=fault["fault"]))


def _inject(name: str, for_: str, as_json: bool, **arguments: Any) -> None:
    call = verbs.fault(name, for_ms=opt.duration_ms(for_, "--for"), **arguments)
    reply = opt.client().call(call)
    faults = reply["faults"]
    if "warning" in reply:
        screen.warn(reply["warning"])
    if has_damaged_log := any("log" in fault for fault in faults):
        faults = [_after_repair(fault, may_be_last_copy=bool(arguments["lose_data"])) for fault in faults]
    if as_json:
        screen.emit({"faults": faults}, schema="brokerdemo.faults/1")
        return
    if has_damaged_log:
        kill.show_summary(faults, kill.live_incident(opt.client(), faults[0]["fault"]))
        return
    lines = [f"{fault['fault']}  {lasting_fault(fault)}" for fault in without_further_parts(faults)]
    if faults:  # they share one timeline
        lines[-1] += screen.typeable(f"   {suggest('timeline', faults[0]['fault'])}")
    for line in lines:
        screen.out(line)
    for statement in measurements.affected_clients(faults):
        if statement != NoClients("refused", faults[0]["fault"]):  # it is too early for that
            screen.out(f"    {say(statement)}")


def heal(
    faults: Annotated[
        list[str] | None,
        typer.Argument(metavar="[FAULT]...", description="Fault ids, such as f7 or r1 (default: all faults)."),
    ] = None,
    broker: Annotated[
        str,
        typer.Option(
            "--broker",
            metavar="ID",
            description="Heal only this broker's part of the fault, such as one link of a client.",
        ),
    ] = "",
    as_json: opt.Json = False,
) -> None:
    """Remove network, disk, request and credential faults.

    Killed and paused brokers are not affected; use `restart dead` or `resume all` for them.
    \f
    A fault such as `cut client:shop` has a part for each live broker. In JSON, each part has its own id, and `heal`
    with the first id ends them all.

    Args:
        --broker: For example, `heal f1 --broker 2` heals the link to broker 2, as `brokers.end(faults, broker=2)` does
            in a test. Each remaining link is then a fault of its own, which `heal` lists with its id. Brokers that
            start later are no longer cut off from the client.
    """
    ended: list[Mapping[str, Any]] = []
    call = verbs.heal(faults=faults or None, broker=opt.whole_if_given(broker, "--broker"))
    reply = opt.client().call(call, ended.append)
    if "warning" in reply:
        screen.warn(reply["warning"])
    if as_json:
        screen.emit(reply, schema="brokerdemo.heal/1")
        return
    screen.out(f"healed: {', '.join(reply['healed'])}" if reply["healed"] else "there was nothing to heal")
    for answer in ended:
        screen.say(f"  no longer active: {answer['step']['detail']}")
    status = opt.client().call(verbs.status())
    for fault in without_further_parts(status.get("faults", ())):
        screen.say(f"  still active: {fault['fault']}  {lasting_fault(fault)}")
    for repair in not_repaired(status):
        screen.say(f"  still pending: {repair}; see {suggest('status')}")
    local = [broker for broker in status["brokers"] if broker.get("local", True)]
    if dead := [broker["id"] for broker in local if broker["pid"] is None]:
        do = suggest("status") if harmful_leaders(status) else suggest("restart", "dead")
        screen.say(f"  {processes_are(dead)} still dead: {do}")
    if paused := [*(broker["id"] for broker in local if broker["state"] == "paused"), *paused_servers(status)]:
        screen.say(f"  {processes_are(paused)} still paused: {suggest('resume', 'all')}")
