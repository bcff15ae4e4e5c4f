"""Target expressions such as `controller`, `leader:orders/0`, `1-3` or `random`, which select processes.

    target  := ["!"] part ("," ["!"] part)*
    part    := ID | ID "-" ID | "controller" | "master" | "worker" | "leader" [":" TOPIC "/" N]
             | "follower:" TOPIC "/" N | "coordinator:" (GROUP | TRANSACTIONAL_ID) | "random" | "coordination" [":" N]
             | "coordination-leader" | "coordination-follower" | "rack:" NAME | "dead" | "all"

The command line, scenarios and the Python API share this grammar. `find` resolves an expression to the processes of a
running cluster, without duplicates and in the order written. `all` means every broker, but no coordination server. `!`
excludes a target: `random,!controller` chooses among the other brokers. `up --seed` seeds the generator of `random`.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Literal
lazy import difflib
lazy from random import Random

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.topic_partition import TopicPartition

type Coordination = str
"""The name of a coordination server: `coordination`, or `coordination:2` for a member of an ensemble."""
type Target = int | Coordination
COORDINATION: Coordination = "coordination"

type Kind = Literal[
    "ids",
    "controller",
    "worker",
    "leader",
    "follower",
    "random",
    "all",
    "dead",
    "coordination",
    "coordination-leader",
    "coordination-follower",
    "coordinator",
    "rack",
]
_WORDS: dict[str, Kind] = {
    "controller": "controller",
    "master": "controller",
    "worker": "worker",
    "leader": "leader",
    "random": "random",
    "all": "all",
    "dead": "dead",
    "coordination": "coordination",
    "coordination-leader": "coordination-leader",
    "coordination-follower": "coordination-follower",
}
_PARTITION = re.compile(r"(leader|follower):([A-Za-z0-9._-]{1,249})/(\d{1,6})")
_MEMBER = re.compile(r"coordination:(\d{1,3})")
_COORDINATOR = "coordinator:"
_RACK = "rack:"
_RANGE = re.compile(r"(\d{1,6})(?:-(\d{1,6}))?")
ELECTION_S = 5.0


@dataclass(frozen=True, slots=True)
class Part:
    """One comma-separated part of a target expression."""

    kind: Kind
    ids: tuple[int, ...] = ()
    topic: str = ""
    partition: int = -1
    excluded: bool = False
    name: str = ""
    """For `coordinator:NAME`: the consumer group or the transactional id. For `rack:NAME`: the rack."""


@dataclass(frozen=True, slots=True)
class Candidates:
    """The processes that a target expression can select, and their current roles."""

    brokers: tuple[int, ...]
    live: frozenset[int]
    controller: int | None = None
    leaders: Mapping[TopicPartition, int] = field(default_factory=dict)
    followers: Mapping[TopicPartition, tuple[int, ...]] = field(default_factory=dict)
    coordination: tuple[Coordination, ...] = (COORDINATION,)
    """The cluster's coordination servers. Empty if the coordination service is external."""
    coordination_leader: Coordination | None = None
    """The leader of the ensemble of coordination servers, if it is known."""
    coordinators: Mapping[str, int] = field(default_factory=dict)
    """The coordinator's broker id for each consumer group or transactional id that the expression names."""
    dead: frozenset[int] = frozenset()
    """Dead brokers. A role that one of them still holds counts as vacant, so that the caller waits for a successor."""
    stopped: frozenset[int] = frozenset()
    """The brokers that the target `dead` selects: their process has exited, or is exiting."""
    remote: frozenset[int] = frozenset()
    """The brokers of other hosts, which no target can select."""
    racks: Mapping[int, str] = field(default_factory=dict)
    """The rack of each broker that has one."""

    @property
    def awaits_controller(self) -> bool:
        """True during an election. A cluster without coordination servers may be one that names no controller."""
        return self.controller in self.dead or (self.controller is None and bool(self.coordination))

    def valid(self) -> list[str]:
        """Return every target that currently selects a process, for error messages and shell completion."""
        names = [str(broker) for broker in self.brokers]
        if self.controller is not None and self.controller not in self.remote:
            names.append("controller")
        if self.live - {self.controller} and not self.awaits_controller:
            names.append("worker")
        if self.live:
            names.append("random")
        if self.stopped:
            names.append("dead")
        if self.leaders:
            names.append("leader")
        names += [f"{_RACK}{rack}" for rack in sorted(set(self.racks.values()))]
        for key, leader in sorted(self.leaders.items()):
            if key.topic in OWN_TOPICS:
                continue
            if leader >= 0 and leader not in self.remote:
                names.append(f"leader:{key}")
            if set(self.followers.get(key, ())) - self.remote:
                names.append(f"follower:{key}")
        if self.coordination:
            names.append(COORDINATION)
        if len(self.coordination) > 1:
            names += ["coordination-leader", "coordination-follower", *self.coordination]
        return [*names, "all"]


class UnknownTargetError(ClusterError):
    """A target selects no process. `valid` lists the targets that do. The exit code is 3."""

    def __init__(self, what: str, valid: Iterable[str]) -> None:
        names = list(valid)
        partitions = [name for name in names if ":" in name]
        listed = [name for name in names if ":" not in name][:20] + partitions[:2]
        shown = ", ".join(listed) + (", ..." if len(listed) < len(names) else "")
        super().__init__(Code.NOT_FOUND, what, f"valid targets: {shown}" if names else "", suggest("status"))


class VacantRoleError(UnknownTargetError):
    """No broker currently holds the role. A successor is expected within the session timeout plus `ELECTION_S`."""


class NoDeadBrokerError(UnknownTargetError):
    """The target `dead` selects nothing, because every broker is running."""


def as_list(text: str | int | Iterable[str | int]) -> list[str | int]:
    """Return one or several target expressions as a list."""
    return [text] if isinstance(text, str | int) else list(text)


def parse(text: str | int | Iterable[str | int]) -> list[Part]:
    """Parse one or several target expressions. Raise ClusterError (NOT_FOUND) naming the invalid part."""
    text = as_list(text)
    parts = [_part(piece.strip()) for item in text for piece in str(item).split(",")]
    if all(part.excluded for part in parts):
        raise _unreadable(",".join(map(str, text)))
    return parts


def _unreadable(piece: str) -> ClusterError:
    near = difflib.get_close_matches(piece, [*_WORDS, "follower"], 1)
    hint = f"; did you mean {near[0]}?" if near else ""
    return ClusterError(
        Code.NOT_FOUND,
        f"{piece!r} is not a target" + ("; write only the broker's id" if piece.startswith("broker") else hint),
        "a target is 3, 1-3, controller, worker, leader, leader:TOPIC/0, follower:TOPIC/0,"
        " coordinator:GROUP, rack:NAME, random, coordination, dead or all;"
        " !controller after it excludes one",
        suggest("kill", "controller"),
    )


def _part(piece: str) -> Part:
    if piece.startswith("!"):
        return replace(_part(piece[1:]), excluded=True)
    if piece in _WORDS:
        return Part(_WORDS[piece])
    if piece.startswith(_COORDINATOR) and piece != _COORDINATOR:
        return Part("coordinator", name=piece.removeprefix(_COORDINATOR))
    if piece.startswith(_RACK) and piece != _RACK:
        return Part("rack", name=piece.removeprefix(_RACK))
    if piece.startswith("client:"):
        raise ClusterError(Code.NOT_FOUND, f"{piece!r} can only be the end of a link", "", suggest("cut", piece))
    if parsed := _MEMBER.fullmatch(piece):
        return Part("coordination", ids=(int(parsed[1]),))
    if parsed := _PARTITION.fullmatch(piece):
        kind, topic, number = parsed.groups()
        return Part("leader" if kind == "leader" else "follower", topic=topic, partition=int(number))
    if parsed := _RANGE.fullmatch(piece):
        low = int(parsed[1])
        high = int(parsed[2]) if parsed[2] else low
        if high >= low and high - low <= 10_000:
            return Part("ids", ids=tuple(range(low, high + 1)))
    raise _unreadable(piece)


def coordinated(text: str | int | Iterable[str | int]) -> set[str]:
    """Return the consumer groups and transactional ids that the expression names with `coordinator:`."""
    return {part.name for part in parse(text) if part.kind == "coordinator"}


def find(text: str | int | Iterable[str | int], view: Candidates, rng: Random) -> list[Target]:
    """Return the processes that an expression selects. Raise UnknownTargetError if it is invalid or selects none."""
    try:
        parts = parse(text)
    except ClusterError as error:
        raise UnknownTargetError(error.what, view.valid()) from error
    return resolve(parts, view, rng)


def resolve(parts: Sequence[Part], view: Candidates, rng: Random) -> list[Target]:
    """Return the processes that the parsed parts select, in order and without duplicates."""
    excluded = [target for part in parts if part.excluded for target in _resolve_part(part, view, rng, ())]
    others = replace(view, brokers=tuple(broker for broker in view.brokers if broker not in excluded))
    selected: list[Target] = []
    for part in parts:
        if part.excluded:
            continue
        # A part that chooses a broker chooses among those that are not excluded.
        choice = part.kind in ("random", "worker", "follower") or (part.kind == "leader" and not part.topic)
        named = _resolve_part(part, others if choice else view, rng, selected)
        left = [target for target in named if target not in excluded]
        if named and not left:
            raise UnknownTargetError(f"{', '.join(map(str, named))} is excluded, and nothing is left", view.valid())
        selected += [target for target in left if target not in selected]
    if not selected:
        raise NoDeadBrokerError("no broker is dead", view.valid())
    return selected


def brokers_among(targets: Iterable[Target]) -> list[int]:
    return [target for target in targets if not isinstance(target, str)]


def _resolve_part(part: Part, view: Candidates, rng: Random, taken: Sequence[Target]) -> Sequence[Target]:
    match part.kind:
        case "ids":
            for broker in part.ids:
                if broker not in view.brokers:
                    why = "runs on another host" if broker in view.remote else "does not exist"
                    raise UnknownTargetError(f"broker {broker} {why}", view.valid())
            return part.ids
        case "all":
            return view.brokers
        case "rack":
            return _in_rack(part.name, view)
        case "dead":
            return sorted(view.stopped)
        case "coordination":
            return _coordination_servers(part, view)
        case "coordination-leader" | "coordination-follower":
            return _ensemble_member(part, view)
        case "coordinator":
            if part.name not in view.coordinators:
                raise UnknownTargetError(f"there is no group or transactional id {part.name}", view.valid())
            return (_local_broker(view.coordinators[part.name], view),)
        case "controller":
            if view.controller is None:
                raise VacantRoleError("there is no controller now", view.valid())
            return (_local_broker(view.controller, view),)
        case "random":
            # Skip brokers that are already selected, so that `random,random` is two brokers.
            left = [broker for broker in view.brokers if broker in view.live and broker not in taken]
            if not left:
                raise UnknownTargetError("no live broker is left to choose from", view.valid())
            return (rng.choice(left),)
        case "worker":
            return (_worker(view, taken),)
        case "leader" if not part.topic:
            return (_busiest_leader(view),)
        case _:
            return _of_partition(part, view)


def _in_rack(rack: str, view: Candidates) -> list[int]:
    if members := [broker for broker in view.brokers if view.racks.get(broker) == rack]:
        return members
    racks = ", ".join(sorted(set(view.racks.values())))
    known = f"the racks are {racks}" if racks else "this cluster has none, see `up --racks`"
    raise UnknownTargetError(f"no broker is in the rack {rack!r}: {known}", view.valid())


def _coordination_servers(part: Part, view: Candidates) -> Sequence[Target]:
    """Return all servers for `coordination`, and one for `coordination:2`."""
    if not view.coordination:
        raise UnknownTargetError(
            "the coordination service is external: this cluster does not control its processes", view.valid()
        )
    if not part.ids:
        return view.coordination
    name = f"{COORDINATION}:{part.ids[0]}"
    if name not in view.coordination:
        raise UnknownTargetError(f"{name} does not exist", view.valid())
    return (name,)


def _ensemble_member(part: Part, view: Candidates) -> Sequence[Target]:
    """Return the ensemble's leader, or its first follower. A single server counts as the leader."""
    if len(view.coordination) == 1 and part.kind == "coordination-leader":
        return view.coordination
    if view.coordination_leader is None:
        raise UnknownTargetError("this cluster has no ensemble with a leader at the moment", view.valid())
    followers = [name for name in view.coordination if name != view.coordination_leader]
    return (view.coordination_leader,) if part.kind == "coordination-leader" else followers[:1]


def _busiest_leader(view: Candidates) -> int:
    """Return the broker that leads the most partitions."""
    led = _partitions_led(view)
    leaders = [broker for broker in view.brokers if broker not in view.dead and led[broker]]
    if not leaders:
        raise VacantRoleError("no broker of this host leads a partition now", view.valid())
    return min(leaders, key=lambda broker: (-led[broker], broker))


def _partitions_led(view: Candidates) -> Counter[int]:
    """Count the partitions of users' topics that each broker leads."""
    return Counter(leader for (topic, _), leader in view.leaders.items() if topic not in OWN_TOPICS)


def _worker(view: Candidates, taken: Sequence[Target]) -> int:
    """Return the live broker that leads the most partitions, among those that are not the controller or `taken`."""
    if view.awaits_controller:
        raise VacantRoleError("there is no controller now, so any broker may become it", view.valid())
    workers = [broker for broker in view.brokers if broker in view.live and broker not in (view.controller, *taken)]
    if not workers:
        raise UnknownTargetError("no live broker is left that is not the controller", view.valid())
    led = _partitions_led(view)
    return min(workers, key=lambda broker: (-led[broker], broker))


def _of_partition(part: Part, view: Candidates) -> Sequence[Target]:
    key = TopicPartition(part.topic, part.partition)
    if key not in view.leaders:
        raise UnknownTargetError(f"partition {key} does not exist", view.valid())
    if part.kind == "leader":
        leader = view.leaders[key]
        if leader < 0:
            raise VacantRoleError(f"partition {key} has no leader now", view.valid())
        chosen: Sequence[int] = (leader,)
    else:
        followers = [broker for broker in view.followers.get(key, ()) if broker in view.brokers]
        # Prefer live followers: the ISR may still contain a broker that has just died.
        chosen = sorted(followers, key=lambda broker: broker not in view.live)[:1]
        if not chosen and view.remote.intersection(view.followers.get(key, ())):
            raise UnknownTargetError(f"every follower of partition {key} runs on another host", view.valid())
        if not chosen:
            raise UnknownTargetError(f"partition {key} has no live follower now", view.valid())
    return (_local_broker(chosen[0], view),)


def _local_broker(broker: int, view: Candidates) -> int:
    if broker not in view.brokers:
        raise UnknownTargetError(f"broker {broker} runs on another host", view.valid())
    if broker in view.dead:
        raise VacantRoleError(f"broker {broker} is dead, and has no successor yet", view.valid())
    return broker
