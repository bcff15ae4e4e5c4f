"""Leader elections as a table: the new leader and ISR after each kind of failure or reassignment."""

import pytest

from brokerdemo.broker.core.controller.elections import first_state, next_state
from brokerdemo.broker.znodes import NEVER_A_MEMBER, PartitionState, ReplicaAssignment

HOME = ReplicaAssignment((1, 2, 3))
MOVING = ReplicaAssignment((1, 4, 3, 2), adding=(4,), removing=(2,))


def state(
    leader: int, isr: tuple[int, ...], epochs: dict[int, int] | None = None, leader_epoch: int = 5
) -> PartitionState:
    return PartitionState(leader, leader_epoch, isr, 1, {b: 10 + b for b in isr} if epochs is None else epochs)


def live(*brokers: int, bounced: tuple[int, ...] = ()) -> dict[int, int]:
    return {b: (100 if b in bounced else 10) + b for b in brokers}


TABLE = [
    # what, assignment, state, live, expected (leader, ISR) or None
    ("all is well", HOME, state(1, (1, 2, 3)), live(1, 2, 3), None),
    ("the leader dies: the first live replica in the ISR", HOME, state(1, (1, 2, 3)), live(2, 3), (2, (2, 3))),
    ("the first live replica is not in the ISR", HOME, state(1, (1, 3)), live(2, 3), (3, (3,))),
    ("a follower dies: same leader, smaller ISR", HOME, state(1, (1, 2, 3)), live(1, 3), (1, (1, 3))),
    ("a follower returns: its leader takes it in", HOME, state(1, (1, 3)), live(1, 2, 3), None),
    ("all die: no leader, the ISR is kept", HOME, state(1, (1, 2)), live(), (-1, (1, 2))),
    ("A and B of ISR die, C lives and must not lead", HOME, state(1, (1, 2)), live(3), (-1, (1, 2))),
    ("still nobody of the ISR", HOME, state(-1, (1, 2)), live(3), None),
    ("one of the last ISR is back", HOME, state(-1, (1, 2)), live(2, 3, bounced=(2,)), (2, (2,))),
    ("both of the last ISR are back: one leads alone", HOME, state(-1, (1, 2)), live(1, 2, bounced=(1, 2)), (1, (1,))),
    ("the preferred leader is back in the ISR", HOME, state(2, (1, 2, 3)), live(1, 2, 3), (1, (1, 2, 3))),
    ("the preferred leader lives but is not in the ISR yet", HOME, state(2, (2, 3)), live(1, 2, 3), None),
    ("the leader bounced unseen: not trusted", HOME, state(1, (1, 2, 3)), live(1, 2, 3, bounced=(1,)), (2, (2, 3))),
    ("a follower bounced unseen: a new epoch", HOME, state(1, (1, 2, 3)), live(1, 2, 3, bounced=(3,)), (1, (1, 2))),
    ("the only member bounced: it has what there is", HOME, state(1, (1,)), live(1, bounced=(1,)), (1, (1,))),
    ("no broker epochs recorded (written by hand): ids count", HOME, state(1, (1, 2, 3), {}), live(1, 2, 3), None),
    ("a move: the newcomer has to catch up", MOVING, state(1, (1, 2, 3)), live(1, 2, 3, 4), None),
    ("a move ends: who leaves leaves the ISR", MOVING, state(1, (1, 2, 3, 4)), live(1, 2, 3, 4), (1, (1, 3, 4))),
    ("a move ends: a leader that leaves hands over", MOVING, state(2, (1, 2, 3, 4)), live(1, 2, 3, 4), (1, (1, 3, 4))),
    ("a move, the newcomer dies: the old ones stay", MOVING, state(1, (1, 2, 3, 4)), live(1, 2, 3), (1, (1, 2, 3))),
    ("a move ends although a replica that stays is dead", MOVING, state(1, (1, 2, 4)), live(1, 2, 4), (1, (1, 4))),
    ("only the leaving one is left: it leads", MOVING, state(1, (1, 2, 3)), live(2), (2, (2,))),
]


@pytest.mark.parametrize(
    ("assignment", "before", "brokers", "expected"), [row[1:] for row in TABLE], ids=[row[0] for row in TABLE]
)
def test_next_state(
    assignment: ReplicaAssignment,
    before: PartitionState,
    brokers: dict[int, int],
    expected: tuple[int, tuple[int, ...]] | None,
) -> None:
    after = next_state(assignment, before, brokers, controller_epoch=7, return_to_preferred=True)
    if expected is None:
        assert after is None
        return
    assert after is not None
    assert (after.leader, tuple(sorted(after.isr))) == expected
    assert after.leader_epoch == before.leader_epoch + 1
    assert after.controller_epoch == 7
    if after.leader != -1:
        assert after.broker_epochs == {b: brokers[b] for b in after.isr}


def test_leadership_stays_when_rebalancing_is_off() -> None:
    before = state(2, (1, 2, 3))
    assert next_state(HOME, before, live(1, 2, 3), controller_epoch=7, return_to_preferred=False) is None


def test_a_stopping_broker_hands_over() -> None:
    def after(before: PartitionState, stopping: set[int]) -> PartitionState | None:
        return next_state(
            HOME, before, live(1, 2, 3), controller_epoch=7, return_to_preferred=True, stopping=frozenset(stopping)
        )

    handed_over = after(state(1, (1, 2, 3)), {1})
    assert handed_over is not None
    assert (handed_over.leader, handed_over.isr) == (2, (2, 3))
    assert after(state(1, (1,)), {1}) is None, "nobody else has the records"


def test_the_first_state_is_led_by_the_first_live_replica() -> None:
    expected = PartitionState(2, 0, (2, 3), 4, {2: 12, 3: 13}, former_isr={1: NEVER_A_MEMBER})
    assert first_state(HOME, live(2, 3), controller_epoch=4) == expected
    assert first_state(HOME, live(5), controller_epoch=4) is None
