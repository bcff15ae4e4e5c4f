"""Questions about the faults that are in effect. Each is a `fault_injected` event, a report or an entry of `status`."""

from collections.abc import Iterable, Mapping
from typing import Any

from brokerdemo.common.plurals import listed
lazy from brokerdemo.faults.base import BOTH, IN, OUT
lazy from brokerdemo.faults.kinds import Cut, kind_of

type Fault = Mapping[str, Any]


def named_clients(fault: Fault) -> str:
    """Name the clients if a fault affects only the links of single clients, and otherwise return an empty string.

    Example: `cut client:shop` is recorded as a fault of each broker, with the peer `client:shop`.
    """
    peers = fault.get("peers", ())
    return listed(peers) if all(str(peer).startswith("client:") for peer in peers) else ""


def without_further_parts(faults: Iterable[Fault]) -> list[Fault]:
    """Return the faults to display, with only one part of each client's fault."""
    first_parts: dict[str, Fault] = {}
    for fault in faults:
        first_parts.setdefault(fault.get("part_of", fault["fault"]), fault)
    return list(first_parts.values())


def are_cut(faults: Iterable[Fault], one: object, other: object) -> bool:
    """Return True if one of these active faults cuts the link between two processes, in any direction."""
    for fault in faults:
        if fault["kind"] != Cut.kind:
            continue
        target, peers = fault["target"], fault["peers"]
        if (target == one and other in peers) or (target == other and one in peers):
            return True
    return False


def lasting_fault(fault: Fault) -> str:
    """Describe an active fault in a sentence, such as `broker 2 is cut from 1, 3`."""
    if "part_of" in fault:  # describe the links from the client's end
        direction = OUT if fault["direction"] == IN else BOTH
        fault = {**fault, "target": named_clients(fault), "peers": ["all brokers"], "direction": direction}
    text = fault.get("strike") or kind_of(fault).describe(fault["target"])
    # `status` gives `left_ms` only for a fault that is healed automatically after a set time.
    return text + (f" for another {fault['left_ms'] / 1000:.0f} s" if "left_ms" in fault else "")
