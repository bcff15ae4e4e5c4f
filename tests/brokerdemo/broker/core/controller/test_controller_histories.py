"""The controller's invariants under random histories of deaths, restarts, elections and partly written plans."""

from dataclasses import replace

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller import replica_moves
from brokerdemo.broker.core.controller.controller import Controller
from brokerdemo.broker.core.controller.model import ControllerSettings, Multi
from brokerdemo.broker.znodes import PartitionState, ReassignRequest, Topic, TopicRequest
from tests.brokerdemo.histories import examples

from .model_tree import STEPS_MAX, ModelTree

BROKERS = st.integers(1, 5)
REPLICAS = st.lists(BROKERS, min_size=1, max_size=3, unique=True)


class Histories(RuleBasedStateMachine):
    """Applies failures, elections and operator requests in any order, and checks the invariants after each."""

    @initialize(factor=st.integers(1, 3), delay_ms=st.sampled_from([0, 50]), preferred=st.booleans())
    def begin(self, factor: int, delay_ms: int, preferred: bool) -> None:
        self.tree = ModelTree()
        self.now_ms = 0
        self.settings = ControllerSettings(delay_ms, preferred)
        for broker_id in range(1, 6):
            self.tree.start(broker_id)
        self.tree.create_topic("t", Topic("id", {}, TopicRequest(4, factor)))
        self.controller, self.version = self.tree.elect(1)
        self.deposed: list[tuple[Controller, int]] = []
        self.last: dict[int, PartitionState] = {}
        self.rest()

    def is_gone(self, state: PartitionState, broker: int) -> bool:
        return broker not in self.tree.workers or self.tree.workers[broker].epoch != state.broker_epochs[broker]

    def played(self, multi: Multi) -> None:
        """Write one multi, and check that every state transition in it is legal."""
        before = self.tree.states("t")
        self.tree.write(multi)
        after = self.tree.states("t")
        for partition, state in after.items():
            if partition in before and state != before[partition]:
                old = before[partition]
                if replace(state, handover=old.handover, checked=old.checked) == old:
                    continue
                keeps_leader = state.leader == old.leader != -1 and not self.is_gone(old, old.leader)
                has_only_lost = all(self.is_gone(old, broker) for broker in set(old.isr) - set(state.isr))
                step = 0 if keeps_leader and has_only_lost else 1
                assert state.leader_epoch == old.leader_epoch + step, "only the loss of followers keeps the epoch"
                if state.leader != old.leader and old.leader in self.tree.workers:
                    has_restarted = self.tree.workers[old.leader].epoch != old.broker_epochs[old.leader]
                    assert has_restarted or state.leader == old.ready_successor, "a live leader hands over"
                assert state.controller_epoch >= old.controller_epoch, "the controller epoch never decreases"
                if state.leader == -1:
                    assert state.isr == old.isr, "the last ISR is kept"
                else:
                    assert state.leader in old.isr, "a leader comes from the persisted ISR"

    def rest(self) -> None:
        for _ in range(STEPS_MAX):
            plan = self.controller.step(self.tree.view(self.version, self.settings), self.now_ms)
            planned = [f for f in plan.facts if f["event"] == "assignment_planned"]
            assert all(f["moves"] == f["lower_bound"] for f in planned), "no more moves than necessary"
            if not plan.multis and not self.tree.catch_up():
                break
            for multi in plan.multis:
                self.played(multi)
        else:
            raise AssertionError("no rest")
        for partition, state in self.tree.states("t").items():
            live = {b for b in state.isr if b in self.tree.workers}
            if state.leader == -1:
                assert not live, "a live member of the ISR leads"
            else:
                assert live == set(state.isr), "no dead broker in the ISR"
                assert all(state.broker_epochs[b] == self.tree.workers[b].epoch for b in state.isr)
                assert state.leader in self.tree.topic("t").partitions[partition].replicas

    @rule(broker_id=BROKERS)
    def dies(self, broker_id: int) -> None:
        self.tree.stop(broker_id)
        self.rest()

    @rule(broker_ids=st.sets(BROKERS, min_size=2))
    def several_die_at_once(self, broker_ids: set[int]) -> None:
        for broker_id in broker_ids:
            self.tree.stop(broker_id)
        self.rest()

    @rule(broker_id=BROKERS)
    def starts_or_bounces(self, broker_id: int) -> None:
        self.tree.start(broker_id)
        self.rest()

    @rule(broker_id=BROKERS, dead=BROKERS)
    def another_controller(self, broker_id: int, dead: int) -> None:
        self.deposed.append((self.controller, self.version))
        self.tree.stop(dead)
        self.controller, self.version = self.tree.elect(broker_id)
        self.rest()

    @rule(broker_id=BROKERS, dead=BROKERS, pieces=st.integers(0, 2))
    def the_controller_dies_within_its_plan(self, broker_id: int, dead: int, pieces: int) -> None:
        self.tree.stop(dead)
        plan = self.controller.step(self.tree.view(self.version, self.settings), self.now_ms)
        for multi in plan.multis[:pieces]:
            self.played(multi)
        self.another_controller(broker_id, dead)

    @rule(ms=st.sampled_from([10, 60, 1_100]))
    def time_passes(self, ms: int) -> None:
        self.now_ms += ms
        self.rest()

    @rule(replicas=REPLICAS, partition=st.integers(0, 3))
    def an_operator_moves(self, replicas: list[int], partition: int) -> None:
        request = ReassignRequest({("t", partition): tuple(replicas)})
        self.tree.put(znodes.REASSIGN_PARTITIONS, request.encode())
        self.rest()
        assert znodes.REASSIGN_PARTITIONS not in self.tree.nodes

    @rule(
        replicas=st.lists(BROKERS, min_size=1, max_size=3, unique=True), partition=st.integers(0, 3), back=st.booleans()
    )
    def a_client_moves_and_may_cancel(self, replicas: list[int], partition: int, back: bool) -> None:
        """Start a reassignment as a broker does for a client, and optionally cancel it before the controller acts."""
        before = self.tree.topic("t").partitions[partition]
        self.tree.change_partition("t", partition, replica_moves.begin(before, tuple(replicas)))
        moving = self.tree.topic("t").partitions[partition]
        if back and moving.moving:
            self.tree.change_partition("t", partition, replica_moves.cancel(moving))
        self.rest()
        after = self.tree.topic("t").partitions[partition]
        if back and moving.moving and not before.moving and not after.moving:
            assert after == before

    @precondition(lambda self: self.deposed)
    @rule(broker_id=BROKERS)
    def a_deposed_controller_tries(self, broker_id: int) -> None:
        """Check that no multi planned by a deposed controller is written."""
        controller, version = self.deposed[-1]
        view = self.tree.view(version, self.settings)
        view.brokers.pop(broker_id, None)  # type: ignore[attr-defined]
        for multi in controller.step(view, self.now_ms).multis:
            before = dict(self.tree.nodes)
            with pytest.raises(coordination.MultiError) as rejected:
                self.tree.write(multi)
            assert rejected.value.index == 0
            assert self.tree.nodes == before

    @invariant()
    def the_isr_is_within_the_replicas(self) -> None:
        """Check that the leader is in the ISR, the ISR is within the replicas, and leader epochs never decrease."""
        for partition, state in self.tree.states("t").items():
            replicas = self.tree.topic("t").partitions[partition].replicas
            assert set(state.isr) <= set(replicas)
            assert state.leader == -1 or state.leader in state.isr
            if partition in self.last:
                assert state.leader_epoch >= self.last[partition].leader_epoch, "epochs never decrease"
            self.last[partition] = state


TestHistories = Histories.TestCase
TestHistories.settings = examples(15, steps=20)
