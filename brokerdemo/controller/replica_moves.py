"""Partition reassignment: decides which replicas move and when, and drives each move to completion.

Replicas move for five reasons. Only the first one that applies is planned:

    requested         an operator wrote /admin/reassign_partitions
    broker_lost       a broker has been down for `reassign.delay.ms`
    requested         a broker is listed in /admin/draining
    too_few_replicas  a topic got fewer replicas than the default while brokers were down, and can now have more
    broker_joined     a broker is due a share of some topics (`balanced_brokers.py`), and the load is uneven

A broker that joins first replaces dead replicas of the partitions that reject writes. Balance comes second.

A move adds the new replicas, waits until they are in sync, and removes the old ones. Each step is derived from the
persisted assignment, so a new controller continues where the old one stopped:

    replicas [1,2,3]  --target [1,4,3]-->  replicas [1,4,3,2] adding [4] removing [2]
                      --4 in the ISR--->   ISR without 2 (elections), then replicas [1,4,3]

* An in-sync replica is removed only when the added replicas are in sync and the move does not weaken the ISR.
* `replicas` starts with the target replicas in their order, so the first of them is the preferred leader.

Kafka counterpart: KIP-455 and KafkaController.onPartitionReassignment; Cruise Control for the automatic moves.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace

from brokerdemo import znodes
from brokerdemo.controller import balanced_brokers, placement
from brokerdemo.controller.model import NEVER, Check, ControllerView, Delete, Fact, Set, Step, TopicView, names
from brokerdemo.internal_topics import INTERNAL_TOPICS, OWN_TOPICS
from brokerdemo.znodes import (
    NO_LEADER,
    REASSIGN_PARTITIONS,
    PartitionState,
    ReassignRequest,
    ReplicaAssignment,
    TopicRequest,
    ZnodeValueError,
)


def begin(assignment: ReplicaAssignment, target: tuple[int, ...]) -> ReplicaAssignment:
    """Return the assignment that starts a move to `target`, superseding any move in progress."""
    assert target, "a partition needs a replica"
    assert len(set(target)) == len(target), "a broker holds one replica of a partition"
    # Replicas that an unfinished move has added are dropped if the new target does not name them.
    settled = [b for b in assignment.replicas if b in assignment.original]
    removing = tuple(b for b in settled if b not in target)
    adding = tuple(b for b in target if b not in settled)
    dropped = tuple(b for b in assignment.replicas if b not in settled and b not in target)
    # They are removed like old replicas, so that they leave the ISR before they leave the assignment.
    moved = ReplicaAssignment((*target, *removing, *dropped), adding, (*removing, *dropped), assignment.original)
    return moved if moved.moving else ReplicaAssignment(target)


def cancel(assignment: ReplicaAssignment) -> ReplicaAssignment:
    """Return the assignment that reverts a move in progress to the original replicas."""
    return begin(assignment, assignment.original)


def finish(
    assignment: ReplicaAssignment, state: PartitionState | None, live: Mapping[int, int]
) -> ReplicaAssignment | None:
    """Return the final assignment if the move is complete, otherwise None.

    A move is complete when every added replica is in the ISR and no removed replica is. Other target replicas may be
    down: waiting for them would keep a dead replica assigned for as long as other brokers keep failing.
    """
    if not assignment.moving or state is None:
        return None
    if state.leader == NO_LEADER and state.former_isr.keys() & assignment.removing:
        return None  # the replica to be removed may have the most complete log
    in_sync = {b for b in state.isr if b in live}
    if not in_sync >= set(assignment.adding) or set(state.isr) & set(assignment.removing):
        return None
    return ReplicaAssignment(assignment.target)


def reject(
    request: ReassignRequest,
    partitions: Mapping[tuple[str, int], ReplicaAssignment],
    known: AbstractSet[int],
    draining: AbstractSet[int],
) -> ZnodeValueError | None:
    """Return why a reassignment request is invalid, or None. `known` holds all brokers, live or not."""
    for (topic, partition), replicas in sorted(request.partitions.items()):
        where = f"{topic}-{partition}"
        if (topic, partition) not in partitions:
            return ZnodeValueError(REASSIGN_PARTITIONS, where, list(replicas), "there is no such partition")
        if unknown := [b for b in replicas if b not in known]:
            reason = f"there is no broker {unknown[0]}: use {', '.join(map(str, sorted(known)))}"
            return ZnodeValueError(REASSIGN_PARTITIONS, where, list(replicas), reason)
        if leaving := draining & (set(replicas) - set(partitions[topic, partition].replicas)):
            reason = f"broker {min(leaving)} is being drained: use another broker"
            return ZnodeValueError(REASSIGN_PARTITIONS, where, list(replicas), reason)
    return None


FINISHED_MAX = 1000
"""How many moves of a topic finish in one write, so that their checks fit into a multi beside the topic's znode."""
JOIN_DELAY_MS = 1_000
"""Brokers that join within this interval of each other are rebalanced in one plan, which takes fewer moves."""

Targets = Mapping[tuple[str, int], tuple[int, ...]]
"""Replicas by (topic, partition), the preferred leader first."""


@dataclass(frozen=True, slots=True)
class Moves:
    """The replica moves to start now.

    `moves` is the number of replicas to copy, and `lower_bound` is the minimum for the same result. `brokers` are the
    lost or newly joined brokers that `reason` refers to. `by_hand` are the topics whose replicas an operator chose.
    """

    targets: Targets = field(default_factory=dict)
    moves: int = 0
    lower_bound: int = 0
    reason: str = ""
    brokers: tuple[int, ...] = ()
    by_hand: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Decision:
    """The result of `ReplicaMoves.plan`.

    Attributes:
        moves: The replica moves to start now.
        facts: The events to report.
        deadline_ms: When a delay expires, so that `plan` must be called again even if nothing changes; or None.
        balanced: The value that /admin/balanced_brokers must have before the moves begin.
        unweighed: By topic, the brokers to add to `placed_without` before the due brokers can count as balanced.
    """

    moves: Moves = field(default_factory=Moves)
    facts: tuple[Fact, ...] = ()
    deadline_ms: int | None = None
    balanced: Mapping[int, int] = field(default_factory=dict)
    unweighed: Mapping[str, frozenset[int]] = field(default_factory=dict)


class ReplicaMoves:
    """Plans replica moves for one controller. It remembers only when delays began, and what it has reported."""

    def __init__(self, controller_id: int) -> None:
        self._controller_id = controller_id
        self.lost_since_ms: dict[int, int] = {}
        """For each broker that is down and still has replicas, the time when it went down."""
        self._scheduled: dict[int, int] = {}  # for each lost broker, the time for which its moves were announced
        self._joined: AbstractSet[int] = frozenset()  # the brokers that the rebalance at `_rebalance_ms` is for
        self._rebalance_ms = 0
        self._is_rebalance_pending = False  # it was reported as scheduled, and has not begun

    def remember_lost(self, since_ms: Mapping[int, int]) -> None:
        """Adopt the times at which brokers went down, as recorded by the previous controller."""
        for broker in self.lost_since_ms.keys() & since_ms.keys():
            self.lost_since_ms[broker] = min(self.lost_since_ms[broker], since_ms[broker])

    def plan(self, view: ControllerView, topics: Mapping[str, TopicView], now_ms: int) -> Decision:
        """Decide which replicas start to move now. The first reason that applies wins, and the others wait."""
        holders = {broker for replicas in targets_of(view.topics).values() for broker in replicas}
        self.lost_since_ms = {b: self.lost_since_ms.get(b, now_ms) for b in sorted(holders - view.brokers.keys())}
        balanced = balanced_brokers.current(view, holders)
        # The delays of lost brokers run, and are reported, whichever reason wins.
        lost = self._of_lost_brokers(view, topics, now_ms)
        facts = lost.facts

        if view.reassign is not None:
            requested = _requested(view, topics)
            if isinstance(requested, Moves):
                # A new broker that gets replicas this way needs no rebalance, which would undo the request.
                named = {broker for replicas in requested.targets.values() for broker in replicas}
                balanced |= {broker: epoch for broker, epoch in view.live.items() if broker in named}
                return Decision(requested, facts, lost.deadline_ms, balanced)
            facts += (_rejected(self._controller_id, requested),)

        moves = lost.moves
        if not moves.moves and holders & view.draining.brokers:
            moves = _of_draining_brokers(view, topics)
        if not moves.moves:
            moves = _of_growing_topics(view, topics)
        if moves.moves:
            return Decision(moves, facts, lost.deadline_ms, balanced)

        joined = self._of_joined_brokers(view, topics, balanced, now_ms)
        return replace(joined, facts=facts + joined.facts, deadline_ms=earliest(lost.deadline_ms, joined.deadline_ms))

    def _of_lost_brokers(self, view: ControllerView, topics: Mapping[str, TopicView], now_ms: int) -> Decision:
        """Plan moves off the brokers that have been down for longer than the topic's reassignment delay."""
        wished: dict[tuple[str, int], tuple[int, ...]] = {}
        moves = lower_bound = 0
        relieved: set[int] = set()
        scheduled: dict[int, int] = {}
        by_delay: dict[int, dict[str, TopicView]] = {}
        if self.lost_since_ms:
            for name, topic in topics.items():
                by_delay.setdefault(view.settings.reassign_delay_of(name), {})[name] = topic
        by_delay.pop(NEVER, None)
        for delay_ms, group in sorted(by_delay.items()):
            targets = targets_of(group)
            gone = set()
            for broker in _movable(targets, view) & self.lost_since_ms.keys():
                due_ms = self.lost_since_ms[broker] + delay_ms
                if due_ms <= now_ms:
                    gone.add(broker)
                else:
                    scheduled.setdefault(broker, due_ms)
            if gone:
                plan = placement.plan_moves(targets, view.racks, gone=frozenset(gone))
                # Skip a plan that would only reorder replicas.
                if plan.moves:
                    wished.update(plan.assignments)
                    moves, lower_bound = moves + plan.moves, lower_bound + plan.lower_bound
                    relieved |= gone
        news = [broker for broker, due_ms in sorted(scheduled.items()) if self._scheduled.get(broker) != due_ms]
        self._scheduled = scheduled
        facts = tuple(_scheduled(broker, scheduled[broker] - now_ms, "broker_lost") for broker in news)
        return Decision(
            Moves(wished, moves, lower_bound, "broker_lost", tuple(sorted(relieved))),
            facts,
            earliest(*scheduled.values()),
        )

    def _of_joined_brokers(
        self, view: ControllerView, topics: Mapping[str, TopicView], balanced: Mapping[int, int], now_ms: int
    ) -> Decision:
        """Plan moves that give brokers the share that they are due. If none is needed, they count as balanced."""
        racks = view.racks
        joined = {broker for broker in racks if balanced.get(broker) != view.brokers[broker].epoch}
        shared = balanced_brokers.shared_topics(topics, joined, balanced)
        if not view.settings.auto_replica_rebalance:
            shared = set()
        uneven = _uneven(targets_of(topics), racks, shared) if shared else {}
        unwritable = _unwritable(view, {name: topics[name] for name in sorted(shared)}, joined)
        if uneven or unwritable:
            news, self._joined = sorted(joined - self._joined), joined
            if news:
                self._rebalance_ms, self._is_rebalance_pending = now_ms + JOIN_DELAY_MS, True
            if now_ms < self._rebalance_ms:
                facts = tuple(_scheduled(broker, JOIN_DELAY_MS, "broker_joined") for broker in news)
                return Decision(facts=facts, deadline_ms=self._rebalance_ms, balanced=balanced)
            if unwritable:
                plan = _fill_vacancies(unwritable, {broker: racks[broker] for broker in joined})
            else:
                plan = spread_evenly(uneven, racks, pinned=topics.keys() - shared)
            if plan.moves:
                self._is_rebalance_pending = False
                moves = Moves(plan.assignments, plan.moves, plan.lower_bound, "broker_joined", tuple(sorted(joined)))
                return Decision(moves, balanced=balanced)

        # No move is needed. A rebalance that was reported as scheduled is reported as finished.
        facts = (_finished([]),) if self._is_rebalance_pending else ()
        self._is_rebalance_pending, self._joined = False, frozenset()
        unweighed = balanced_brokers.unweighed_holders(view, shared)
        if not unweighed:
            balanced = {**balanced, **{broker: view.brokers[broker].epoch for broker in joined}}
        return Decision(facts=facts, balanced=balanced, unweighed=unweighed)


def earliest(*deadlines_ms: int | None) -> int | None:
    """Return the earliest of the deadlines that are set, or None if none is."""
    return min((due_ms for due_ms in deadlines_ms if due_ms is not None), default=None)


def _uneven(targets: Targets, racks: Mapping[int, str], shared: AbstractSet[str]) -> Targets:
    """Return the partitions of each group that has a `shared` topic and is spread unevenly.

    A group is uneven if one broker of `racks` has two replicas more than another.
    """
    uneven: dict[tuple[str, int], tuple[int, ...]] = {}
    for group in _groups(targets):
        if shared.isdisjoint(topic for topic, _ in group):
            continue
        held = Counter(broker for replicas in group.values() for broker in replicas)
        if max(held[broker] for broker in racks) - min(held[broker] for broker in racks) > 1:
            uneven.update(group)
    return uneven


def _groups(targets: Targets) -> list[Targets]:
    """Split the partitions into those of user topics and those of internal topics.

    The two are balanced separately: a broker with only internal partitions would look idle.
    """
    return [{(t, p): r for (t, p), r in targets.items() if (t in OWN_TOPICS) == own} for own in (False, True)]


def _of_draining_brokers(view: ControllerView, topics: Mapping[str, TopicView]) -> Moves:
    """Plan moves off the brokers that are being drained. If the drain cannot be completed, plan none."""
    targets = targets_of(topics)
    requests = {name: one.topic.request for name, one in topics.items() if one.topic.request is not None}
    if drain_obstacle(targets, requests, view.racks.keys(), view.draining.brokers):
        return Moves()
    return off_brokers(targets, view.racks, view.draining.brokers)


def drain_obstacle(
    targets: Targets, requests: Mapping[str, TopicRequest], left: AbstractSet[int], brokers: AbstractSet[int]
) -> str:
    """Return why the live brokers `left` are too few to replace `brokers`, or "". `requests` are unplaced topics."""
    too_few = f"replicas, and only {len(left)} live brokers would be left"
    for (topic, partition), replicas in targets.items():
        if len(brokers & set(replicas)) > len(left - set(replicas)):
            return f"{topic}/{partition} has {len(replicas)} {too_few}"
    for topic, request in requests.items():
        if len(left) < request.replication_factor <= len(left) + len(brokers):
            return f"{topic} is being created with {request.replication_factor} {too_few}"
    return ""


def off_brokers(targets: Targets, racks: Mapping[int, str], brokers: frozenset[int]) -> Moves:
    """Plan the moves that drain `brokers` onto those in `racks`, and change no other partition."""
    plan = placement.plan_moves(targets, racks, gone=brokers)
    moved = {where: replicas for where, replicas in plan.assignments.items() if set(replicas) != set(targets[where])}
    return Moves(moved, plan.moves, plan.lower_bound, "requested")


def _movable(targets: Targets, view: ControllerView) -> set[int]:
    """Return the brokers that hold a replica which another live broker could take over."""
    live = view.racks.keys()
    return {broker for replicas in set(targets.values()) if live - set(replicas) for broker in replicas}


def _of_growing_topics(view: ControllerView, topics: Mapping[str, TopicView]) -> Moves:
    """Plan additional replicas for the internal topics, and for those with `grows_to`, that have too few."""
    racks = {broker: rack for broker, rack in view.racks.items() if broker not in view.stopping}
    short: dict[tuple[str, int], tuple[int, ...]] = {}
    for name, topic in topics.items():
        wanted = view.settings.replication_factor if name in INTERNAL_TOPICS else topic.topic.grows_to
        for where, replicas in targets_of({name: topic}).items() if wanted else ():
            lacking = min(wanted - len(replicas), len(racks.keys() - set(replicas)))
            if lacking > 0:
                short[where] = (*replicas, *range(-lacking, 0))
    plan = _fill_vacancies(short, racks)
    return Moves(plan.assignments, plan.moves, plan.lower_bound, "too_few_replicas")


def _fill_vacancies(targets: Targets, racks: Mapping[int, str]) -> placement.MovePlan:
    """Plan replicas on the brokers in `racks` for the vacancies, which `targets` has as negative broker ids."""
    vacancies = frozenset(broker for replicas in targets.values() for broker in replicas if broker < 0)
    return placement.plan_moves(targets, racks, gone=vacancies) if vacancies else placement.MovePlan({}, 0, 0)


def _unwritable(view: ControllerView, topics: Mapping[str, TopicView], joined: AbstractSet[int]) -> Targets:
    """Return the partitions with too few live replicas, with a vacancy for each dead one that `joined` can replace.

    A partition needs `min.insync.replicas`, and at least two, so that its only live replica is not moved for balance.
    The preferred leader is replaced last.
    """
    unwritable: dict[tuple[str, int], tuple[int, ...]] = {}
    for (name, partition), replicas in targets_of(topics).items():
        dead = [broker for broker in reversed(replicas) if broker not in view.brokers]
        lacking = max(2, view.settings.min_insync_replicas_of(name)) - (len(replicas) - len(dead))
        replaced = dead[: max(0, min(lacking, len(joined - set(replicas))))]
        if replaced and len(dead) < len(replicas):
            unwritable[name, partition] = tuple(-1 - replaced.index(b) if b in replaced else b for b in replicas)
    return unwritable


def _requested(view: ControllerView, topics: Mapping[str, TopicView]) -> Moves | ZnodeValueError:
    """Return the moves for the operator's reassignment request, or the reason why it is invalid."""
    request = view.reassign
    if isinstance(request, ZnodeValueError):
        return request
    assert isinstance(request, ReassignRequest), "only called when a request is pending"
    partitions = {(t, p): a for t, topic in topics.items() for p, a in topic.topic.partitions.items()}
    known = {*view.brokers, *view.joined, *(b for assignment in partitions.values() for b in assignment.replicas)}
    if (rejection := reject(request, partitions, known, view.draining.brokers)) is not None:
        return rejection
    targets = targets_of(topics)
    wished = {where: r for where, r in sorted(request.partitions.items()) if targets[where] != r}
    moves = lower_bound = sum(len(set(r) - set(targets[where])) for where, r in wished.items())
    if request.rebalance:
        gone = frozenset(b for replicas in targets.values() for b in replicas if b not in view.brokers)
        plan = spread_evenly({**targets, **wished}, view.racks, gone)
        wished |= plan.assignments
        moves, lower_bound = moves + plan.moves, lower_bound + plan.lower_bound
    return Moves(wished, moves, lower_bound, "requested", by_hand=frozenset(topic for topic, _ in request.partitions))


def spread_evenly(
    targets: Targets,
    racks: Mapping[int, str],
    gone: frozenset[int] = frozenset(),
    pinned: AbstractSet[str] = frozenset(),
) -> placement.MovePlan:
    """Plan the fewest moves that balance the replicas over the brokers, for user and internal topics separately.

    The replicas of the `pinned` topics count as load, and stay where they are.
    """
    users, others = (
        placement.plan_moves(group, racks, gone=gone, rebalance=True, pinned=pinned) for group in _groups(targets)
    )
    assignments = {**users.assignments, **others.assignments}
    return placement.MovePlan(assignments, users.moves + others.moves, users.lower_bound + others.lower_bound)


def _scheduled(broker: int, in_ms: int, reason: str) -> Fact:
    return {"event": "replica_moves_scheduled", "broker": broker, "in_ms": in_ms, "reason": reason}


def _finished(partitions: list[str]) -> Fact:
    return {"event": "replica_moves_finished", "partitions": partitions}


def _rejected(controller_id: int, rejection: ZnodeValueError) -> Fact:
    value = rejection.value
    shown = value if isinstance(value, str | int | float | list | dict | bool | None) else repr(value)
    return {
        "event": "config_rejected",
        "broker": controller_id,
        "znode": rejection.znode,
        "key": rejection.key,
        "value": shown,
        "reason": rejection.reason,
    }


def steps(
    view: ControllerView, topics: Mapping[str, TopicView], moves: Moves, electing: AbstractSet[tuple[str, int]]
) -> Iterator[Step]:
    """Yield one write per topic that starts the `moves` and finishes the complete ones.

    Finishing a move checks the version of the partition's state, because its leader may just have added a replica that
    is now to be removed. For the partitions in `electing`, an earlier write of this plan has checked that version.
    A last step deletes the operator's request, if there is one.
    """
    live, wished = view.live, moves.targets
    for name, topic in topics.items():
        changed: dict[int, ReplicaAssignment] = {}
        finished: list[tuple[str, int]] = []
        checks: list[Check] = []
        for partition, assignment in topic.topic.partitions.items():
            state, _ = topic.states.get(partition, (None, None))
            if (name, partition) in wished:
                changed[partition] = begin(assignment, wished[name, partition])
            elif len(finished) < FINISHED_MAX and (done := finish(assignment, state, live)) is not None:
                changed[partition] = done
                finished.append((name, partition))
                if (name, partition) not in electing:
                    checks.append(Check(znodes.state_path(name, partition), topic.states[partition][1]))
        value = replace(topic.topic, partitions={**topic.topic.partitions, **changed}) if changed else topic.topic
        if name in moves.by_hand:
            value = replace(value, placed_without=(), grows_to=0)
        elif any(assignment.adding for assignment in changed.values()):
            value = value.leaving_out(view.absent)
        if (
            value.grows_to
            and value.partitions
            and all(len(a.target) >= value.grows_to for a in value.partitions.values())
        ):
            value = replace(value, grows_to=0)
        if changed or value != topic.topic:
            facts = (_finished(names(finished)),) if finished else ()
            write = Set(znodes.topic_path(name), value.encode(), topic.version)
            if len(finished) < len(changed):
                checks += view.draining.checks
            yield Step(
                (*checks, write), facts, replicas=tuple((name, p, a.replicas) for p, a in sorted(changed.items()))
            )
    if view.reassign is not None:
        yield Step((Delete(znodes.REASSIGN_PARTITIONS),))


def targets_of(topics: Mapping[str, TopicView]) -> dict[tuple[str, int], tuple[int, ...]]:
    """Return each partition's replicas; for a partition that is being reassigned, its target replicas."""
    return {(name, p): a.target for name, topic in topics.items() for p, a in topic.topic.partitions.items()}
