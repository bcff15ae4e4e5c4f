"""The controller: computes the znode writes that the cluster needs from a snapshot of its state.

Call `step` whenever a znode may have changed, at `next_deadline()`, and after writing each plan until it returns an
empty one.

* The plan depends only on the view. The controller's own memory (which brokers it has seen, and how long some have
  been down) only determines which events are reported and when a delay expires.
* A broker whose epoch (czxid) has changed is reported as lost, even if no view ever showed it as absent.
* Writes that recover from a broker failure come first: elections, then new topics, reassignments and deletions.
* Every write is conditional on the version it was based on. After a rejected write the view is read again.
* A plan has at most `STEPS_MAX` elections and creations, so that the broker can serve clients between plans.
* If many partitions need an election, those without a live leader and those of small topics are written first.
* Topics that are unreadable or marked for deletion take no part in elections and reassignments.

Kafka counterpart: KafkaController.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, islice
from typing import NamedTuple

from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller import elections, eligible_leaders, placement
from brokerdemo.broker.core.controller.balanced_brokers import Shares
from brokerdemo.broker.core.controller.model import (
    ANY_VERSION,
    ControllerView,
    Create,
    Delete,
    Fact,
    Multi,
    Operation,
    Plan,
    Set,
    Step,
    Topics,
    bundle,
    names,
)
from brokerdemo.broker.core.controller.moves.decision import Moves, earliest
from brokerdemo.broker.core.controller.moves.planner import MovePlanner
from brokerdemo.broker.core.controller.moves.writes import begun_by, move_steps
from brokerdemo.broker.core.controller.replica_moves import BrokerReplacement
from brokerdemo.broker.core.controller.resting_topics import RestingTopics
from brokerdemo.broker.znodes import NO_LEADER, ElectionRequest, PartitionState, ReplicaAssignment, TopicRequest
from brokerdemo.common.internal_topics import INTERNAL_TOPICS
from brokerdemo.common.topic_partition import TopicPartition
lazy from brokerdemo.common.event_types import AssignmentPlanned, PartitionOffline

STEPS_MAX = 2000
# Up to this many elections are written together, because a second multi would take longer than the elections do.
FEW_PARTITIONS = 100
# Placing begins by counting all replicas of the cluster, so a plan places many topics. This many take about 50 ms.
PLACEMENTS_MAX = 250
# This many deletions of a plan get their own multis, so that a topic which cannot be deleted does not block those
# before it. The others share multis, because every broker lists all topics after each one.
SINGLE_DELETIONS = 3


class _Unsettled(NamedTuple):
    """A partition that may need an election. `version` is the data version of its state znode."""

    topic: str
    partition: int
    assignment: ReplicaAssignment
    state: PartitionState
    version: int


class _Elections(NamedTuple):
    """The elections of one plan. `has_more` is True if others may have been left to the next plan."""

    urgent: list[Step]
    others: list[Step]
    has_more: bool

    @property
    def steps(self) -> list[Step]:
        return self.urgent + self.others


@dataclass(frozen=True, slots=True)
class _Writes:
    """The steps of one plan, in the order in which they are written. `deletions` has one list for each topic."""

    elections: _Elections
    creations: list[Step]
    reassignments: list[Step]
    deletions: list[list[Step]]

    @property
    def steps(self) -> list[Step]:
        return list(chain(self.elections.steps, self.creations, self.reassignments, *self.deletions))


class _Elector:
    """Applies the rule that elects in this cluster: that of `elections.py`, or Kafka's in `eligible_leaders.py`."""

    def __init__(self, view: ControllerView, controller_epoch: int, *, waits_for_handover: bool) -> None:
        self._view = view
        self._waits_for_handover = waits_for_handover
        self._controller_epoch = controller_epoch
        # The view computes these at each access.
        self._live, self._intact_since, self._clean_since = view.live, view.intact_since, view.clean_since
        self._is_on_loopback, self._has_eligible_leaders = view.is_on_loopback, view.has_eligible_leaders

    def elect(
        self, topic: str, assignment: ReplicaAssignment, state: PartitionState, *, to_preferred: bool, forced: bool
    ) -> tuple[PartitionState | None, bool]:
        """Return a partition's next state, or None if it needs no change, and whether the election is unclean."""
        if forced and state.has_unavailable_records and state.leader in self._live:
            return elections.giving_up_damage(state), False
        settings, epoch = self._view.settings, self._controller_epoch
        unclean = self._is_on_loopback and settings.may_elect_uncleanly(topic)
        elect = partial(
            elections.next_state,
            assignment,
            state,
            self._live,
            controller_epoch=epoch,
            return_to_preferred=to_preferred,
            stopping=self._view.stopping,
            intact_since=self._intact_since,
            is_internal=topic in INTERNAL_TOPICS,
            waits_for_handover=self._waits_for_handover,
            dates_isr_changes=settings.is_synced(topic) and not self._has_eligible_leaders,
        )
        # If even the controller's own registration is gone, only the partition shows which rule the brokers have.
        has_eligible_leaders = self._has_eligible_leaders if self._live else state.elr is not None
        if not (has_eligible_leaders and eligible_leaders.applies_to(state)):
            new = elect(unclean=unclean, forced=forced)
            return new, (unclean or forced) and new is not None and new.leader != NO_LEADER and new != elect()

        minimum = settings.min_insync_replicas_of(topic)
        election = eligible_leaders.Election(
            assignment, state, self._live, self._clean_since, self._intact_since, minimum, epoch
        )
        if election.has_surviving_member:
            return election.with_survivors(elect()), False
        new = election.without_survivors(unclean=unclean or forced)
        # The last leader's election is unclean too, if it may have lost records that other replicas have.
        may_lose = new is not None and new.loss_epoch > state.loss_epoch and len(assignment.replicas) > 1
        return new, may_lose or ((unclean or forced) and new != election.without_survivors(unclean=False))


class Controller:
    """The controller's decision logic for one controller epoch. Each election creates a new instance.

    Without `waits_for_handover`, it replaces a live leader at once, as Kafka's controller does.
    """

    def __init__(self, broker_id: int, controller_epoch: int, *, waits_for_handover: bool = True) -> None:
        self.broker_id = broker_id
        self.controller_epoch = controller_epoch
        self._waits_for_handover = waits_for_handover
        self._seen: dict[int, int] | None = None
        self._seen_since_ms: dict[int, int] = {}
        self.leader_return_ms: int | None = None
        self._replica_moves_ms: int | None = None
        self.replacement = BrokerReplacement()
        self._move_planner = MovePlanner(broker_id, self.replacement)
        self._resting_topics = RestingTopics()

    def next_deadline(self) -> int | None:
        """Return when the next delay expires and `step` must be called, on the clock of `now_ms`; or None."""
        return earliest(self._replica_moves_ms, self.leader_return_ms)

    def step(self, view: ControllerView, now_ms: int) -> Plan:
        """Return the writes and events that the view calls for. The result is deterministic."""
        topics = _undeleted_topics(view)
        facts = self._membership(view, now_ms)

        reassignment, shares = self._move_planner.plan(view, topics, now_ms)
        self._replica_moves_ms = reassignment.deadline_ms
        facts += reassignment.facts

        writes = self._writes(view, topics, reassignment.moves, now_ms)
        if any(step.is_reported for step in writes.steps):
            facts.append(self._planned(view, writes.steps, reassignment.moves))
        return Plan(tuple(facts), self._multis(view, topics, writes, shares), writes.elections.has_more)

    def elect(self, view: ControllerView, now_ms: int) -> Plan:
        """Return the part of `step` that a failover waits for. It needs only the brokers and topics of the view."""
        topics = _undeleted_topics(view)
        facts = self._membership(view, now_ms)
        facts += self.replacement.plan(view, topics, now_ms).facts  # a lost broker's delay begins, and is announced
        elected = self._elections(view, topics, now_ms)
        if any(step.is_reported for step in elected.steps):
            facts.append(self._planned(view, elected.steps, Moves()))
        multis = self._fenced(view, elected.urgent) + self._fenced(view, elected.others)
        return Plan(tuple(facts), multis, elected.has_more)

    def _writes(self, view: ControllerView, topics: Topics, moves: Moves, now_ms: int) -> _Writes:
        """Return the steps that elect leaders, create topics, start and finish replica moves, and delete topics."""
        active = self._resting_topics.active_among(topics, view)
        elected = self._elections(view, active, now_ms)
        creations = list(islice(self._creations(view, topics, active), STEPS_MAX))
        electing = _partitions_of(chain(elected.steps, creations))
        handing_over = {step.handover for step in elected.steps if step.handover is not None}
        reassignments = list(move_steps(view, active, moves, electing, handing_over))
        return _Writes(elected, creations, reassignments, list(self._deletions(view)))

    def _multis(self, view: ControllerView, topics: Topics, writes: _Writes, shares: Shares) -> tuple[Multi, ...]:
        """Pack each list of steps into its own multis, so that a rejected deletion does not block an election."""
        fenced = partial(self._fenced, view)
        if not writes.steps:
            # The shares are recorded in the topics' znodes only when no other write changes their versions.
            return shares.broker_multis(view) + shares.topic_multis(view, topics)
        return (
            *fenced(writes.elections.urgent),
            *fenced(writes.elections.others),
            *shares.broker_multis(view),  # an empty broker is recorded as new before a topic is placed without it
            *fenced(writes.creations),
            *fenced(writes.reassignments),
            *(multi for deletion in writes.deletions[:SINGLE_DELETIONS] for multi in fenced(deletion)),
            *fenced(list(chain.from_iterable(writes.deletions[SINGLE_DELETIONS:]))),
        )

    def _fenced(self, view: ControllerView, steps: list[Step]) -> tuple[Multi, ...]:
        return bundle(steps, controller_epoch=self.controller_epoch, master_epoch_version=view.master_epoch_version)

    def _planned(self, view: ControllerView, steps: list[Step], moves: Moves) -> Fact:
        """Return the event that announces a plan's writes."""
        planned: AssignmentPlanned = {
            "event": "assignment_planned",
            "controller_epoch": self.controller_epoch,
            "moves": moves.plan.moves,
            "lower_bound": moves.plan.lower_bound,
            "partitions": names(_partitions_of(steps)),
        }
        if moves.copies_replicas:
            # A partition that only gets another order does not move, and no event will say that it has finished.
            moving = names(key for key, assignment in begun_by(moves, view).items() if assignment.moving)
            planned |= {"reason": moves.reason, "brokers": sorted(moves.brokers), "moving": moving}
        return planned

    # --- registered brokers

    def _membership(self, view: ControllerView, now_ms: int) -> list[Fact]:
        live = view.live
        lost: dict[int, bool] = {}
        if self._seen is None:
            # A new controller detects brokers that died before its election by their stale broker epochs in ISRs.
            for topic in view.topics.values():
                for state, _ in topic.states.values():
                    if state.leader == NO_LEADER:
                        continue
                    for broker in state.isr:
                        if live.get(broker) != state.broker_epochs.get(broker, live.get(broker, 0)):
                            lost[broker] = broker in live
        else:
            for broker, epoch in self._seen.items():
                if live.get(broker) != epoch:
                    lost[broker] = broker in live
        known = self._seen or {}
        self._seen_since_ms = {
            broker: self._seen_since_ms[broker] if known.get(broker) == epoch else now_ms
            for broker, epoch in live.items()
        }
        self._seen = live
        # Only the supervisor knows the cause (death certificate, timeout or stop), but only the controller
        # can detect a quick restart.
        return [
            {
                "event": "broker_lost",
                "broker": broker,
                "controller_epoch": self.controller_epoch,
                "by": "bounced" if lost[broker] else "unknown",
            }
            for broker in sorted(lost)
        ]

    # --- leaders and ISRs

    def _elections(self, view: ControllerView, topics: Topics, now_ms: int) -> _Elections:
        """Return the urgent elections and the others, at most `STEPS_MAX` in all."""
        self.leader_return_ms = None
        if view.elections is not None and view.elections.resigning is not None:
            self._seen_since_ms[view.elections.resigning] = now_ms  # or it would take the leadership back at once
        urgent, others = _by_urgency(_unsettled(view, topics), topics, view.live)
        first = list(islice(self._election_steps(view, urgent, now_ms), STEPS_MAX))
        if first and others:
            # Example: a broker dies that has led 2,000 partitions and followed 4,000. Planning the new ISRs of the
            # 4,000 would delay the leaders of the 2,000, so that is left to the next plan.
            return _Elections(first, [], has_more=True)
        second = list(islice(self._election_steps(view, others, now_ms), STEPS_MAX - len(first)))
        has_more = len(first) + len(second) >= STEPS_MAX
        if view.elections is not None and not has_more:
            (second or first).append(Step((Delete(znodes.PREFERRED_REPLICA_ELECTION),)))
        return _Elections(first, second, has_more)

    def _election_steps(self, view: ControllerView, unsettled: list[_Unsettled], now_ms: int) -> Iterator[Step]:
        request = view.elections or ElectionRequest(frozenset())
        elector = _Elector(view, self.controller_epoch, waits_for_handover=self._waits_for_handover)
        # Equal values are decoded to the same object, so a large topic has only a few dozen cases to decide.
        decided: dict[tuple[str, int, int, bool], tuple[PartitionState, bytes, bool] | None] = {}
        for name, partition, assignment, state, version in unsettled:
            is_asked = (name, partition) in request.partitions
            if (case := (name, id(assignment), id(state), is_asked)) not in decided:
                if is_asked and request.resigning is not None:
                    assignment = elections.preferring_a_follower(assignment, state, request.resigning)
                to_preferred = (is_asked and not request.unclean) or self._may_return(view, assignment, state, now_ms)
                new, is_unclean = elector.elect(
                    name, assignment, state, to_preferred=to_preferred, forced=is_asked and request.unclean
                )
                decided[case] = None if new is None else (new, new.encode(), is_unclean)
            if (decision := decided[case]) is not None:
                new, value, is_unclean = decision
                write = Set(znodes.state_path(name, partition), value, version)
                where = TopicPartition(name, partition)
                yield self._state_step(where, (write,), state, new, version + 1, is_unclean=is_unclean)

    def _may_return(
        self, view: ControllerView, assignment: ReplicaAssignment, state: PartitionState, now_ms: int
    ) -> bool:
        """Return True if the preferred leader has been up long enough to take its leadership back.

        If it is in sync and only the delay is pending, schedule a step for the end of the delay.
        """
        preferred = assignment.target[0]
        if not view.settings.auto_leader_rebalance or preferred not in view.brokers:
            return False
        due_ms = self._seen_since_ms[preferred] + view.settings.leader_return_delay_ms
        if due_ms <= now_ms:
            return True
        if preferred != state.leader and preferred in state.isr:
            self.leader_return_ms = min(due_ms, self.leader_return_ms or due_ms)
        return False

    def _state_step(
        self,
        where: TopicPartition,
        operations: tuple[Operation, ...],
        old: PartitionState | None,
        new: PartitionState,
        new_version: int = 0,
        *,
        is_unclean: bool = False,
    ) -> Step:
        (topic, partition), epoch = where, self.controller_epoch
        if old is not None and (old.leader_epoch, old.isr, old.elr) == (new.leader_epoch, new.isr, new.elr):
            return Step(operations, handover=where)
        facts: list[Fact] = []
        if new.leader == NO_LEADER:
            offline: PartitionOffline = {
                "event": "partition_offline",
                "topic": topic,
                "partition": partition,
                "leader_epoch": new.leader_epoch,
                "controller_epoch": epoch,
                "isr": list(new.isr),
            }
            if awaited := eligible_leaders.awaited(new):
                offline["waiting_for"] = list(awaited)
            facts.append(offline)
        elif old is not None and set(old.isr) != set(new.isr):
            facts.append(
                {
                    "event": "isr_changed",
                    "topic": topic,
                    "partition": partition,
                    "leader_epoch": new.leader_epoch,
                    "controller_epoch": epoch,
                    "isr": list(new.isr),
                    "leader": new.leader,
                    "state_version": new_version,
                }
            )
        if is_unclean and old is not None:
            facts.append(
                {
                    "event": "unclean_election",
                    "topic": topic,
                    "partition": partition,
                    "leader_epoch": new.leader_epoch,
                    "controller_epoch": epoch,
                    "leader": new.leader,
                    "isr": list(old.isr),
                }
            )
        handover = None if new.handover is None else where
        return Step(operations, tuple(facts), ((*where, new.leader, new.leader_epoch),), handover=handover)

    # --- new topics

    def _creations(self, view: ControllerView, topics: Topics, active: Topics) -> Iterator[Step]:
        """Yield the steps that place and create the new ones of the `active` topics. All `topics` count as load."""
        taken: placement.Loads | None = None
        live, has_eligible_leaders, placements = view.live, view.has_eligible_leaders, 0
        for name, topic in active.items():
            if topic.topic.request is not None and not topic.topic.partitions:
                if placements == PLACEMENTS_MAX:
                    continue
                taken = taken or placement.Loads(chain.from_iterable(each.targets for each in topics.values()))
                placed = _place(view, name, topic.topic.request, taken)
                if not placed:
                    continue  # wait for more brokers; a registration triggers the next step
                placements += 1
                taken.add(placed.values())
                assigned = {p: ReplicaAssignment(replicas) for p, replicas in placed.items()}
                placed_topic = replace(
                    topic.topic.leaving_out(view.absent),
                    partitions=assigned,
                    request=None,
                    first_leader_epoch=view.deleted.first_leader_epoch(name),
                )
                write = Set(znodes.topic_path(name), placed_topic.encode(), topic.version)
                yield Step((*view.draining.checks, write), replicas=tuple((name, *each) for each in placed.items()))
                continue
            missing = [p for p in topic.topic.partitions if p not in topic.states and p not in topic.unreadable]
            if not missing:
                continue
            parents: tuple[Operation, ...] = ()
            value = topic.topic
            first_leader_epoch = view.deleted.first_leader_epoch(name)
            if not topic.states and value.first_leader_epoch < first_leader_epoch:
                value = replace(value, first_leader_epoch=first_leader_epoch)
                parents += (Set(znodes.topic_path(name), value.encode(), topic.version),)
            if not topic.partitions_node:
                parents += (Create(znodes.partitions_path(name)),)
            for partition in missing:
                state = elections.first_state(
                    value.partitions[partition],
                    live,
                    controller_epoch=self.controller_epoch,
                    leader_epoch=value.first_leader_epoch,
                    topic_id=value.topic_id,
                )
                if state is None:
                    continue
                if has_eligible_leaders:
                    state = replace(state, elr=())
                operations = parents
                if partition not in topic.partition_nodes:
                    operations += (Create(znodes.partition_path(name, partition)),)
                operations += (Create(znodes.state_path(name, partition), state.encode()),)
                parents = ()
                new = self._state_step(TopicPartition(name, partition), operations, None, state)
                yield replace(new, replicas=((name, partition, value.partitions[partition].replicas),))

    # --- deletions

    def _deletions(self, view: ControllerView) -> Iterator[list[Step]]:
        """Yield the steps that delete a topic, one list for each topic marked for deletion."""
        last_leader_epochs = {
            name: max(state.leader_epoch for state, _ in view.topics[name].states.values())
            for name in sorted(view.deletions & view.topics.keys())
            if view.topics[name].states
        }
        steps: list[Step] = []
        if (deleted := view.deleted.including(last_leader_epochs)) != view.deleted:
            # No version check is needed: only the controller writes this znode, and every multi is fenced.
            steps.append(Step((Set(znodes.DELETE_TOPICS, deleted.encode(), ANY_VERSION),)))
        for name in sorted(view.deletions):
            topic = view.topics.get(name)
            last: list[Operation] = []
            if topic is not None:
                for partition in sorted(topic.partition_nodes):
                    operations: tuple[Operation, ...] = (Delete(znodes.partition_path(name, partition)),)
                    if partition in topic.states or partition in topic.unreadable:
                        operations = (Delete(znodes.state_path(name, partition)), *operations)
                    steps.append(Step(operations))
                if topic.partitions_node:
                    last.append(Delete(znodes.partitions_path(name)))
                last.append(Delete(znodes.topic_path(name), topic.version))
                last.append(Set(znodes.TOPICS, b"", ANY_VERSION))  # fails the ISR writes that are still on their way
            if name in view.topic_configs:
                last.append(Delete(znodes.topic_config_path(name)))
            last.append(Delete(znodes.delete_topic_path(name)))
            facts: tuple[Fact, ...] = ({"event": "topic_deleted", "topic": name},) if topic is not None else ()
            yield [*steps, Step(tuple(last), facts)]
            steps = []


def _undeleted_topics(view: ControllerView) -> Topics:
    return {name: view.topics[name] for name in sorted(view.topics) if name not in view.deletions}


def _partitions_of(steps: Iterable[Step]) -> set[tuple[str, int]]:
    return {where for step in steps for where in step.partitions}


def _unsettled(view: ControllerView, topics: Topics) -> list[_Unsettled]:
    """Return the partitions that may need an election."""
    live, unsettled = view.live, []
    at_rest: dict[tuple[int, int], bool] = {}  # by the identity of the assignment and the state
    for name, topic in topics.items():
        for partition, assignment in topic.topic.partitions.items():
            if partition in topic.states:
                state, version = topic.states[partition]
                if (case := (id(assignment), id(state))) not in at_rest:
                    at_rest[case] = not view.is_handing_over and elections.is_at_rest(assignment, state, live)
                if not at_rest[case]:
                    unsettled.append(_Unsettled(name, partition, assignment, state, version))
    return unsettled


def _by_urgency(
    unsettled: list[_Unsettled], topics: Topics, live: Mapping[int, int]
) -> tuple[list[_Unsettled], list[_Unsettled]]:
    """Split many partitions into the urgent ones and the rest. Within each group, smaller topics come first.

    A partition is urgent if it has no live leader, or belongs to a small topic such as those of the coordinators.
    """
    if len(unsettled) <= min(FEW_PARTITIONS, STEPS_MAX):
        return unsettled, []
    urgent: list[_Unsettled] = []
    others: list[_Unsettled] = []
    for each in unsettled:
        is_urgent = each.state.leader not in live or len(topics[each.topic].states) <= FEW_PARTITIONS
        (urgent if is_urgent else others).append(each)
    urgent.sort(key=lambda each: (len(topics[each.topic].states), each.state.leader in live))
    others.sort(key=lambda each: len(topics[each.topic].states))
    return urgent, others


def _place(
    view: ControllerView, name: str, request: TopicRequest, existing: placement.Loads
) -> dict[int, tuple[int, ...]]:
    """Return the replicas of a requested topic's partitions, or none if the cluster has too few brokers.

    Brokers may have died since the request was checked. As in KRaft, they still get replicas if the live ones are too
    few. An internal topic does not wait for brokers that were removed, because it gains replicas when others join.
    """
    racks = view.racks
    known = view.joined.union(existing.replicas)
    absent = sorted(known - view.brokers.keys() - view.draining.brokers)
    factor = min(request.replication_factor, len(racks) + len(absent))
    if not racks or (factor < request.replication_factor and name not in INTERNAL_TOPICS):
        return {}
    return placement.assign_new_topic(request.partitions, factor, racks, existing, absent)
