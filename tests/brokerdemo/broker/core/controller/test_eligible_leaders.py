"""Kafka 4's election: the controller replays the failovers that were recorded on Apache Kafka, and some rarer ones."""

from dataclasses import dataclass, field, replace
from itertools import count

import pytest

from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller import eligible_leaders, replica_moves
from brokerdemo.broker.core.controller.controller import Controller
from brokerdemo.broker.core.controller.model import NEVER, Broker, ControllerSettings, ControllerView, Set, TopicView
from brokerdemo.broker.core.metrics import unclean_elections
from brokerdemo.broker.core.replication.partition import Partition, ReplicationSettings
from brokerdemo.broker.znodes import NO_LEADER, ElectionRequest, PartitionState, ReplicaAssignment, Topic, Worker
from brokerdemo.kafka.api.produce import ACKS_ALL, ACKS_LEADER
from tests.peers import failover_table
from tests.peers.failover_table import BROKERS, REPLICA_ORDERS, SEEDS, TOPICS, Step, TopicSettings
from tests.tables import case, cases

THREE_REPLICAS = ReplicaAssignment(BROKERS)
Record = tuple[int, int]
"""The number of a write, and its acks."""


@dataclass
class Cluster:
    """One partition, with the real controller and the real leader. The logs are lists, and followers copy at once."""

    settings: TopicSettings
    assignment: ReplicaAssignment = THREE_REPLICAS
    is_like_kafka: bool = True
    events: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._numbers = count(10)
        self.workers = {broker: self._worker(broker, broker) for broker in self.assignment.replicas}
        self.live = {broker: broker for broker in self.workers}
        self.logs: dict[int, list[Record]] = {broker: [] for broker in self.workers}
        self.acknowledged: list[Record] = []
        original = self.assignment.original
        self.state = PartitionState(original[0], 0, original, 1, {broker: broker for broker in original}, elr=())

    @staticmethod
    def _worker(intact_since: int, clean_since: int) -> Worker:
        return Worker("127.0.0.1", 1, "", "", "", intact_since=intact_since, clean_since=clean_since)

    def apply(self, *steps: str) -> str:
        """Apply steps such as `kill 2`, and return the roles. The controller sees those of `kill 1 2` all at once."""
        for step in steps:
            action, *brokers = step.split()
            for broker in brokers:
                self._change(action, int(broker))
            self.settle()
        return self.roles

    def _change(self, action: str, broker: int) -> None:
        if action == "start":
            self.live[broker] = next(self._numbers)
            return
        del self.live[broker]
        if action != "stop":
            self.workers[broker] = replace(self.workers[broker], clean_since=next(self._numbers))
        if action == "wipe":
            self.workers[broker] = replace(self.workers[broker], intact_since=next(self._numbers))
            self.logs[broker] = []

    def settle(self, request: ElectionRequest | None = None) -> None:
        """Let the controller write, if a broker is left to be one, and let the followers join the ISR."""
        while self.live and self._run_controller(request):
            pass
        if self.state.leader in self.live:
            for broker in self.live:
                self.logs[broker] = list(self.logs[self.state.leader])
            if (change := self._leader().isr_change(0)) is not None:
                self.state = change.state

    def _run_controller(self, request: ElectionRequest | None) -> bool:
        workers = {b: w if self.is_like_kafka else replace(w, clean_since=0) for b, w in self.workers.items()}
        view = ControllerView(
            master_epoch_version=0,
            brokers={broker: Broker(broker, epoch, workers[broker]) for broker, epoch in self.live.items()},
            topics={"t": TopicView(Topic("", {0: self.assignment}), 0, states={0: (self.state, 0)})},
            settings=ControllerSettings(
                reassign_delay_ms=NEVER,
                auto_leader_rebalance=False,
                auto_replica_rebalance=False,
                unclean_elections=self.settings.is_unclean,
                min_insync_replicas=self.settings.min_insync_replicas,
            ),
            elections=request,
        )
        for multi in Controller(1, 1).step(view, 0).multis:
            for operation in multi.operations:
                if isinstance(operation, Set) and operation.path == znodes.state_path("t", 0):
                    self.state = PartitionState.decode(operation.value)
                    self.events += [fact["event"] for fact in multi.facts]
                    return True
        return False

    def _leader(self) -> Partition:
        """Return the leader's replica, with one new record that all live followers have fetched."""
        settings = ReplicationSettings(self.settings.min_insync_replicas, 1000)
        leader = Partition(self.state.leader, settings, live=self.live)
        leader.apply_state(self.state, 0, self.assignment, self.live[self.state.leader], 0)
        leader.appended(1)
        for broker, epoch in self.live.items():
            leader.follower_fetched(broker, epoch, 1, 0, state_version=leader.version)
        return leader

    @property
    def roles(self) -> str:
        state = self.state
        isr, last_known = (state.isr, ()) if state.last_leader is None else ((), (state.last_leader,))
        return failover_table.roles(state.leader, isr, state.elr or (), last_known)

    def write_and_read(self) -> str:
        """Do what the test on real brokers does after a step, and return the rest of the cell."""
        if self.state.leader == NO_LEADER:
            return ""
        leader = self._leader()
        records = [(next(self._numbers), acks) for acks in (ACKS_LEADER, ACKS_ALL) if not leader.produce_error(acks)]
        self.acknowledged += records
        for broker in self.live:
            self.logs[broker] += records
        if leader.produce_error(ACKS_ALL):
            return ",few,but_readable" if leader.high_watermark else ",few"
        log = self.logs[self.state.leader]
        lost = [acks for number, acks in self.acknowledged if (number, acks) not in log]
        self.acknowledged = list(log)
        return ",ok" + failover_table.losses(lost.count(ACKS_ALL), lost.count(ACKS_LEADER))

    def replay(self, step: Step) -> str:
        """Return the cell of a step. Check that an election that loses committed records has stored its epoch."""
        committed = {record for record in self.logs[self.state.isr[0]] if record[1] == ACKS_ALL}
        epoch = self.state.leader_epoch
        roles = self.apply(str(step))
        if self.state.leader in self.live and not committed <= set(self.logs[self.state.leader]):
            assert self.state.loss_epoch > epoch
        return roles + self.write_and_read() if self.live else ""


@pytest.mark.parametrize("topic", TOPICS)
@pytest.mark.parametrize("seed", SEEDS)
def test_each_step_has_the_outcome_that_it_had_on_apache_kafka(seed: int, topic: str) -> None:
    steps, outcomes = failover_table.steps_of(seed), failover_table.recorded(seed)
    for partition, replicas in enumerate(REPLICA_ORDERS):
        cluster = Cluster(TOPICS[topic], ReplicaAssignment(replicas))
        cluster.write_and_read()
        ours = [f"{step}: {cluster.replay(step)}" for step in steps]
        kafkas = [
            f"{step}: {cells[topic][partition] if cells else ''}" for step, cells in zip(steps, outcomes, strict=True)
        ]
        assert ours == kafkas, replicas
        if seed != failover_table.SEED_WITH_LOST_DISKS and not TOPICS[topic].is_unclean:
            assert cluster.state.loss_epoch == 0, "a kill provably loses nothing"


def test_an_offline_partition_waits_for_the_eligible_replicas_and_then_for_its_last_leader() -> None:
    cluster = Cluster(TopicSettings(2))
    cluster.apply("kill 3", "kill 2", "kill 1", "start 3")
    assert eligible_leaders.awaited(cluster.state) == (1, 2)
    offline_epoch = cluster.state.leader_epoch
    cluster.apply("start 1", "kill 1")
    assert eligible_leaders.awaited(cluster.state) == (2,)
    cluster.apply("start 2")
    assert (eligible_leaders.awaited(cluster.state), cluster.state.leader_epoch) == ((1,), offline_epoch)
    assert cluster.apply("start 1") == "1/123//"
    assert eligible_leaders.awaited(cluster.state) == ()
    assert "unclean_election" not in cluster.events


def test_a_last_leader_without_its_disk_is_elected_and_the_loss_is_reported() -> None:
    cluster = Cluster(TopicSettings(1))
    assert cluster.apply("stop 3", "stop 2", "wipe 1", "start 2", "start 1") == "1/12//"
    assert cluster.state.loss_epoch == cluster.state.leader_epoch
    assert "unclean_election" in cluster.events


@pytest.mark.parametrize(
    ("minimum", "steps", "roles"),
    [
        (1, ("kill 1 2 3", "start 3"), "//1/1"),
        (1, ("kill 1 2 3", "start 1"), "1/1//"),
        (2, ("kill 1 2 3", "start 1"), "//2/1"),
        (1, ("stop 1 2 3", "start 3"), "3/3//"),
        (2, ("stop 1 2 3", "start 3"), "3/3/1/"),
        (2, ("kill 1 2",), "3/3/1/"),
        (5, ("kill 1 2",), "3/3/12/"),
    ],
)
def test_brokers_that_leave_at_once_count_as_leaving_in_turn(minimum: int, steps: tuple[str, ...], roles: str) -> None:
    assert Cluster(TopicSettings(minimum)).apply(*steps) == roles


def test_an_operator_can_elect_a_replica_that_is_not_eligible() -> None:
    cluster = Cluster(TopicSettings(2))
    assert cluster.apply("kill 3", "kill 2", "kill 1", "start 3") == "//12/1"
    cluster.settle(ElectionRequest(frozenset({("t", 0)}), unclean=True))
    assert (cluster.roles, cluster.state.loss_epoch) == ("3/3//", cluster.state.leader_epoch)
    assert "unclean_election" in cluster.events


def test_an_unclean_election_of_a_leader_that_was_only_killed_is_reported_and_loses_nothing() -> None:
    cluster = Cluster(TopicSettings(2))
    assert cluster.apply("kill 3", "kill 2", "kill 1", "start 1") == "//2/1"
    cluster.settle(ElectionRequest(frozenset({("t", 0)}), unclean=True))
    assert (cluster.roles, cluster.state.loss_epoch) == ("1/1//", 0)
    assert "unclean_election" in cluster.events


def test_a_lower_minimum_ends_the_eligibility() -> None:
    cluster = Cluster(TopicSettings(2))
    assert cluster.apply("kill 3", "stop 2") == "1/1/2/"
    cluster.settings = TopicSettings(1)
    cluster.settle()
    assert cluster.roles == "1/1//"


def test_a_move_ends_the_eligibility_of_the_old_replica_before_it_deletes_its_log() -> None:
    cluster = Cluster(TopicSettings(3), replica_moves.begin(THREE_REPLICAS, (1, 2, 4)))
    assert cluster.apply("stop 4 2 3") == "1/1/23/"
    assert cluster.apply("start 4") == "1/14/23/"
    assert replica_moves.finish(cluster.assignment, cluster.state, cluster.live) is None
    cluster.settle()
    assert cluster.roles == "1/14/2/"
    assert replica_moves.finish(cluster.assignment, cluster.state, cluster.live) == ReplicaAssignment((1, 2, 4))
    assert cluster.apply("stop 4") == "1/1/2/", "a new replica may have to discard its log"


def test_without_the_switch_the_stored_eligibility_is_ignored_and_removed() -> None:
    cluster = Cluster(TopicSettings(2))
    assert cluster.apply("kill 3", "kill 2", "kill 1", "start 1") == "//2/1"
    cluster.is_like_kafka = False
    cluster.settle()
    assert (cluster.state.leader, cluster.state.elr, cluster.state.last_leader) == (1, None, None)


def test_a_partition_that_went_offline_without_the_switch_waits_for_its_last_isr() -> None:
    cluster = Cluster(TopicSettings(2), is_like_kafka=False)
    cluster.apply("kill 3", "stop 2", "kill 1", "start 3")
    cluster.is_like_kafka = True
    cluster.apply("start 2")
    assert cluster.state.leader == NO_LEADER
    assert cluster.apply("start 1", "kill 2", "kill 3") == "1/1/3/"


def test_without_the_switch_a_controller_that_sees_no_broker_stores_no_eligibility() -> None:
    cluster = Cluster(TopicSettings(2), is_like_kafka=False)
    cluster.apply("kill 3", "kill 2", "kill 1")
    cluster._run_controller(None)  # its own registration was deleted, and it has not resigned yet
    assert cluster.state.leader == NO_LEADER
    assert cluster.state.last_leader is None


@cases(
    case("a failover", steps=["kill 1"], count=0),
    case("an eligible replica", steps=["stop 3", "stop 2", "stop 1", "start 2"], count=0),
    case("the killed last leader", steps=["kill 3", "kill 2", "kill 1", "start 2", "start 1"], count=1),
    case("it has proof", steps=["kill 3", "kill 2", "kill 1", "start 2", "start 1"], is_like_kafka=False, count=0),
    case("an outdated replica", steps=["kill 3", "kill 2", "kill 1", "start 3"], is_unclean=True, count=1),
    case(
        "the same without eligible replicas",
        steps=["kill 3", "kill 2", "kill 1", "start 3"],
        is_unclean=True,
        is_like_kafka=False,
        count=1,
    ),
    is_like_kafka=True,
    is_unclean=False,
)
def test_the_metric_of_unclean_elections_counts_as_kafka_does(monkeypatch, steps, is_like_kafka, is_unclean, count):
    counted, step = [], Controller.step

    def step_and_count(controller, view, now_ms):
        plan = step(controller, view, now_ms)
        counted.extend(unclean_elections(multi, view) for multi in plan.multis)
        return plan

    monkeypatch.setattr(Controller, "step", step_and_count)
    cluster = Cluster(TopicSettings(min_insync_replicas=2, is_unclean=is_unclean), is_like_kafka=is_like_kafka)
    cluster.apply(*steps)
    assert cluster.state.leader != NO_LEADER
    assert sum(counted) == count
