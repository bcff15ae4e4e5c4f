"""The catalogue of fault kinds: how each is requested and applied, and the texts that describe it.

Declare a new kind here. The code that applies network and disk faults inside a process is in `coordination.faults`.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple, cast

from brokerdemo.common.events import JSON
from brokerdemo.common.plurals import listed, noun_for
lazy from brokerdemo.common.event_types import FaultDetails

LOSE_DISK: Final = "lose-disk"
POWER_CUT: Final = "power-cut"
"""The `damage` that a kill can do to a broker's data."""
GRACEFUL: Final = ("TERM", "INT")
"""The signals that cause a controlled shutdown."""


class ControlRequest(NamedTuple):
    """A request on the control socket, without its target."""

    verb: str
    arguments: JSON


class Button(NamedTuple):
    """A button in the dashboard's menu of faults."""

    text: str
    effect: str


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultKind:
    """A kind of fault. Its texts may contain `{who}`, `{peers}`, `{delay_ms}`, `{jitter}`, `{strike}`.

    A process fault is a signal, and ends when the process is back. A fault of a link or a disk lasts until it is
    healed.
    """

    name: str
    """The name of the fault in the headline of its timeline."""
    state: str = ""
    """One word for the target's state after the fault. If it is empty, `name` is used."""
    happens: str = ""
    """What happens to the targets. `[is|are]` stands for the singular and the plural."""
    explanation: str = ""
    """A fixed sentence about this kind of fault, for the first caption of a replay."""
    part: str = ""
    """The part of the fault table that carries this fault to the processes: `network`, `disk`, or empty."""
    sentences: Mapping[str, str] = field(default_factory=dict)
    """A sentence about what is broken, for each direction of a link. Faults without a direction use `both`."""
    label: str = ""
    """Two or three words that the dashboard shows on an affected broker."""
    request: ControlRequest | None = None
    """The request that the dashboard sends to the supervisor to inject this fault."""
    button: Button | None = None
    ends_process: bool = False
    """True if the fault makes its target hand over its partitions and exit."""

    @property
    def affects_link_or_disk(self) -> bool:
        return bool(self.part)


KINDS: Final = {
    "kill": FaultKind(
        name="SIGKILL",
        state="killed",
        happens="[is|are] killed",
        request=ControlRequest("kill", {"wait": False}),
    ),
    LOSE_DISK: FaultKind(
        name="lost disk",
        state="killed",
        happens="[is killed, and loses its disk|are killed, and lose their disks]",
        request=ControlRequest("kill", {"wait": False, "damage": LOSE_DISK}),
        button=Button("Lose disk", "it dies, and its records are gone"),
    ),
    POWER_CUT: FaultKind(
        name="power cut",
        state="killed",
        happens="lose[s|] power",
        explanation="A power cut discards the records that were not synced.",
        request=ControlRequest("kill", {"wait": False, "damage": POWER_CUT}),
        button=Button("Power cut", "it dies, and loses unsynced records"),
    ),
    "pause": FaultKind(
        name="SIGSTOP",
        state="paused",
        happens="[is|are] paused",
        explanation="A paused process sends no heartbeats.",
        request=ControlRequest("pause", {"wait": False}),
    ),
    "exit": FaultKind(name="exit", happens="die[s|]"),
    "delete": FaultKind(name="deletion", state="deleted"),
    "exit disk": FaultKind(
        name="disk failure",
        state="failed",
        happens="stop[s|] after a disk failure",
        ends_process=True,
    ),
    "restart": FaultKind(
        name="restart",
        happens="[is|are] restarted",
        request=ControlRequest("restart", {}),
        button=Button("Restart", "it stops, and comes back"),
    ),
    "cut": FaultKind(
        name="cut",
        part="network",
        happens="lose[s|] network links",
        explanation="A cut link drops packets, and reports no error.",
        label="cut from {peers}",
        sentences={
            "both": "{who} is cut from {peers}",
            "out": "{who} cannot send to {peers}",
            "in": "{who} cannot hear {peers}",
        },
        request=ControlRequest("cut", {}),
        button=Button("Cut off", "it runs, and nobody hears it"),
    ),
    "slow": FaultKind(
        name="slow",
        part="network",
        label="slow link",
        happens="get[s|] slow links",
        sentences={
            "both": "messages between {who} and {peers} take {delay_ms}{jitter} ms longer",
            "out": "messages from {who} to {peers} take {delay_ms}{jitter} ms longer",
            "in": "messages from {peers} to {who} take {delay_ms}{jitter} ms longer",
        },
        request=ControlRequest("slow", {"delay_ms": 200}),
        button=Button("Slow network", "every message comes 200 ms late"),
    ),
    "disk slow": FaultKind(
        name="slow disk",
        state="slow",
        part="disk",
        label="disk slow",
        happens="get[s|] slow disks",
        sentences={"both": "the disk of {who} is slow by {delay_ms} ms"},
        request=ControlRequest("disk", {"kind": "slow", "delay_ms": 200}),
        button=Button("Slow disk", "every write takes 200 ms longer"),
    ),
    "disk full": FaultKind(
        name="full disk",
        state="full",
        part="disk",
        label="disk full",
        ends_process=True,
        happens="get[s|] full disks",
        sentences={"both": "the disk of {who} is full"},
        request=ControlRequest("disk", {"kind": "full"}),
        button=Button("Full disk", "it can store nothing more"),
    ),
    "disk failing": FaultKind(
        name="failing disk",
        state="failing",
        part="disk",
        label="disk fails",
        ends_process=True,
        happens="get[s|] failing disks",
        sentences={"both": "the disk of {who} is failing"},
        request=ControlRequest("disk", {"kind": "failing"}),
        button=Button("Failing disk", "writes end with an error"),
    ),
    "request": FaultKind(
        name="request fault",
        state="triggered",
        sentences={"both": "{strike}"},
    ),
}
"""The kinds of faults, keyed by a fault's `kind`, its `damage`, or its `kind` followed by a variant."""
DETAILS: Final = (
    "peers",
    "direction",
    "delay_ms",
    "jitter_ms",
    "disk",
    "rule",
    "at",
    "strike",
    "damage",
    "exit",
    "znode",
    "part_of",
)
"""The names of the fields in `FaultDetails`."""


def kind_of(fault: JSON) -> FaultKind:
    """Return the kind of a fault, given its `fault_injected` event, its report, or its entry in `status`."""
    kind = str(fault.get("damage") or fault.get("kind", "kill"))
    # The details of `disk` and `exit` are in a field of that name, and have their own kind, as in `disk full`.
    variant = f" {fault[kind]['kind']}" if kind in fault else ""
    return KINDS.get(kind + variant, FaultKind(name=kind))


def is_znode_deletion(fault: JSON) -> bool:
    """Return True if the fault is a client's deletion of `/master` or `/workers/<id>`, which its `znode` names."""
    return "znode" in fault


def details_of(fault: JSON) -> FaultDetails:
    """Return the fields of a fault that say what exactly is broken."""
    return cast("FaultDetails", {name: fault[name] for name in DETAILS if name in fault})


def damage_of(*, lose_disk: bool, power_cut: bool) -> str | None:
    """Return the `damage` field for a kill with these options. A lost disk takes precedence over a power cut."""
    return LOSE_DISK if lose_disk else POWER_CUT if power_cut else None


def process_name(target: object) -> str:
    """Return the name of a fault's target for use in a sentence, such as `broker 3`."""
    return f"broker {target}" if isinstance(target, int) else str(target)


def processes_name(targets: Collection[object]) -> str:
    """Return the name of one or several targets for use in a sentence, such as `brokers 1-3 and coordination`."""
    brokers = sorted(target for target in targets if isinstance(target, int))
    names = sorted(str(target) for target in targets if not isinstance(target, int))
    if len(brokers) > 2 and brokers[-1] - brokers[0] == len(brokers) - 1:
        names.insert(0, f"brokers {brokers[0]}-{brokers[-1]}")
    elif brokers:
        names.insert(0, f"{noun_for(len(brokers), 'broker')} {','.join(map(str, brokers))}")
    return listed(names)


def named_clients(fault: JSON) -> str:
    """Name the clients if a fault affects only the links of single clients, and otherwise return an empty string.

    Example: `cut client:shop` is recorded as a fault of each broker, with the peer `client:shop`.
    """
    peers = fault.get("peers", ())
    return listed(peers) if all(str(peer).startswith("client:") for peer in peers) else ""


def without_further_parts(faults: Iterable[JSON]) -> list[JSON]:
    """Return the faults to display, with only one part of each client's fault."""
    first_parts: dict[str, JSON] = {}
    for fault in faults:
        first_parts.setdefault(fault.get("part_of", fault["fault"]), fault)
    return list(first_parts.values())


def processes_are(targets: Collection[object]) -> str:
    """Return the subject and the verb of a sentence about these processes, such as `brokers 1,2 are`."""
    return f"{processes_name(targets)} {noun_for(len(targets), 'is', 'are')}"


def fill(text: str, fault: JSON) -> str:
    """Fill in the placeholders in a text of a `FaultKind` with the details of this fault."""
    details = fault.get(str(fault["kind"]), fault)  # the delay of a disk is in the field `disk`
    known = {
        "who": process_name(fault["target"]),
        "strike": str(fault.get("strike", "")),
        "peers": ", ".join(map(str, fault.get("peers", ()))),
        "delay_ms": str(details.get("delay_ms", "")),
        "jitter": f" ± {fault['jitter_ms']}" if fault.get("jitter_ms") else "",
    }
    return text.format_map(known)


def are_cut(faults: Iterable[JSON], one: object, other: object) -> bool:
    """Return True if one of these active faults cuts the link between two processes, in any direction."""
    for fault in faults:
        if fault["kind"] != "cut":
            continue
        target, peers = fault["target"], fault["peers"]
        if (target == one and other in peers) or (target == other and one in peers):
            return True
    return False


def lasting_fault(fault: JSON) -> str:
    """Describe an active fault in a sentence, such as `broker 2 is cut from 1, 3`."""
    if "part_of" in fault:  # describe the links from the client's end
        direction = "out" if fault["direction"] == "in" else "both"
        fault = {**fault, "target": named_clients(fault), "peers": ["all brokers"], "direction": direction}
    text = fill(kind_of(fault).sentences[fault.get("direction", "both")], fault)
    # `status` gives `left_ms` only for a fault that is healed automatically after a set time.
    return text + (f" for another {fault['left_ms'] / 1000:.0f} s" if "left_ms" in fault else "")
