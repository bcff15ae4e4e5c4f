"""The kinds of faults: how each is asked for, who applies it, and what commands and pages say of it.

A new kind is declared here. What applies it in the processes is in `coordination.faults`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from brokerdemo.observe.events import JSON

if TYPE_CHECKING:
    from brokerdemo.observe.event_types import FaultDetails

LOSE_DISK: Final = "lose-disk"
POWER_CUT: Final = "power-cut"
"""The `damage` that a kill can do to a broker's data."""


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
    """One kind. Texts may use `{who}`, `{peers}`, `{delay_ms}`, `{jitter}` and `{strike}`.

    A fault of a process is a signal, and is over when the process is back. One with a `part` lasts until it is healed.
    """

    name: str
    """In the headline of a timeline."""
    state: str = ""
    """The state of the target from then on, in one word; the name by default."""
    caption: tuple[str, str] = ("{who}: {kind}.", "")
    """The first sentence of its replay, and a second one; without it, the replay tells what the target did before."""
    part: str = ""
    """The part of the fault table that holds it, by which a process knows what to do."""
    sentences: Mapping[str, str] = field(default_factory=dict)
    """What is broken, by the direction of a link, or `both`."""
    label: str = ""
    """The same in two or three words, for the picture of a broker."""
    request: ControlRequest | None = None
    """What a button of the dashboard asks the supervisor for, with the arguments beside the target."""
    button: Button | None = None
    ends_process: bool = False
    """Whether the process that meets it hands over its work and stops."""


KINDS: Final = {
    "kill": FaultKind(
        name="SIGKILL", state="killed", caption=("{who} is killed.", ""),
        request=ControlRequest("kill", {"wait": False}),
    ),
    LOSE_DISK: FaultKind(
        name="lost disk", state="killed", caption=("{who} is killed, and loses its disk.", ""),
        request=ControlRequest("kill", {"wait": False, "damage": LOSE_DISK}),
        button=Button("Lose disk", "it dies, and its records are gone"),
    ),
    POWER_CUT: FaultKind(
        name="power cut", state="killed", caption=("{who} loses power, and every record that it has not synced.", ""),
        request=ControlRequest("kill", {"wait": False, "damage": POWER_CUT}),
        button=Button("Power cut", "it dies, and loses unsynced records"),
    ),
    "pause": FaultKind(
        name="SIGSTOP", state="paused", caption=("{who} hangs.", ""), request=ControlRequest("pause", {"wait": False}),
    ),
    "exit": FaultKind(name="exit", caption=("{who} ends.", "")),
    "exit disk": FaultKind(
        name="disk failure", state="failed", caption=("The disk of {who} fails.", ""), ends_process=True,
    ),
    "restart": FaultKind(
        name="restart", caption=("{who} is restarted.", ""),
        request=ControlRequest("restart", {}), button=Button("Restart", "it stops, and comes back"),
    ),
    "cut": FaultKind(
        name="cut", part="network", caption=("{who} is {label}.", ""), label="cut from {peers}",
        sentences={
            "both": "{who} is cut from {peers}", "out": "{who} cannot send to {peers}",
            "in": "{who} cannot hear {peers}",
        },
        request=ControlRequest("cut", {}), button=Button("Cut off", "it runs, and nobody hears it"),
    ),
    "slow": FaultKind(
        name="slow", part="network", label="{delay_ms} ms late",
        caption=("{who} is hard to reach.", "Every message takes {delay_ms} ms longer."),
        sentences={
            "both": "{who} and {peers} hear each other {delay_ms}{jitter} ms late",
            "out": "{peers} hear {who} {delay_ms}{jitter} ms late",
            "in": "{who} hears {peers} {delay_ms}{jitter} ms late",
        },
        request=ControlRequest("slow", {"delay_ms": 200}),
        button=Button("Slow network", "every message comes 200 ms late"),
    ),
    "disk slow": FaultKind(
        name="slow disk", state="slow", part="disk", label="disk slow",
        caption=("{who} has a slow disk.", "Every write takes {delay_ms} ms longer."),
        sentences={"both": "the disk of {who} is slow by {delay_ms} ms"},
        request=ControlRequest("disk", {"kind": "slow", "delay_ms": 200}),
        button=Button("Slow disk", "every write takes 200 ms longer"),
    ),
    "disk full": FaultKind(
        name="full disk", state="full", part="disk", label="disk full", ends_process=True,
        caption=("{who} has a full disk.", "It can store nothing more."),
        sentences={"both": "the disk of {who} is full"},
        request=ControlRequest("disk", {"kind": "full"}), button=Button("Full disk", "it can store nothing more"),
    ),
    "disk failing": FaultKind(
        name="failing disk", state="failing", part="disk", label="disk fails", ends_process=True,
        caption=("{who} has a failing disk.", "Its writes end with an error."),
        sentences={"both": "the disk of {who} is failing"},
        request=ControlRequest("disk", {"kind": "failing"}), button=Button("Failing disk", "writes end with an error"),
    ),
    "request": FaultKind(
        name="request fault", state="struck", caption=("A request to {who} is struck.", "{strike}."),
        sentences={"both": "{strike}"},
    ),
}  # fmt: skip
"""By the `kind` of the event, and for a kind with variants by theirs, too."""
DETAILS: Final = ("peers", "direction", "delay_ms", "jitter_ms", "disk", "rule", "at", "strike", "damage", "exit")
"""The fields of an event that say what exactly is broken."""


def kind_of(fault: JSON) -> FaultKind:
    """The kind of a fault, which is an event `fault_injected`, a report, or a present fault of `status`."""
    kind = str(fault.get("damage") or fault.get("kind", "kill"))
    variant = f" {fault[kind]['kind']}" if kind in fault else ""
    return KINDS.get(kind + variant, FaultKind(name=kind))


def details_of(fault: JSON) -> "FaultDetails":
    """Return the fields of a fault that say what exactly is broken."""
    return cast("FaultDetails", {name: fault[name] for name in DETAILS if name in fault})


def damage_of(*, lose_disk: bool, power_cut: bool) -> str | None:
    """Return the `damage` of a kill with these options. A lost disk includes all that a power cut takes."""
    return LOSE_DISK if lose_disk else POWER_CUT if power_cut else None


def process_name(target: object) -> str:
    """The process that a target names, in a sentence."""
    return f"broker {target}" if isinstance(target, int) else str(target)


def fill(text: str, fault: JSON, **more: str) -> str:
    """One of the texts above, for this fault."""
    details = fault.get(str(fault["kind"]), fault)
    known = {
        "who": process_name(fault["target"]),
        "kind": str(fault["kind"]),
        "strike": str(fault.get("strike", "")),
        "peers": ", ".join(map(str, fault.get("peers", ()))),
        "delay_ms": str(details.get("delay_ms", "")),
        "jitter": f" ± {fault['jitter_ms']}" if fault.get("jitter_ms") else "",
    }
    return text.format_map(known | more)


def lasting_fault(fault: JSON) -> str:
    """A fault that lasts, in a sentence: `broker 2 is cut from 1, 3`."""
    text = fill(kind_of(fault).sentences[fault.get("direction", "both")], fault)
    return text + (f" for another {fault['left_ms'] / 1000:.0f} s" if "left_ms" in fault else "")
