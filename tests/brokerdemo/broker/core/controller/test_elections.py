"""Leader elections as a table: the new leader and ISR after each kind of failure or reassignment."""

from dataclasses import replace

import pytest

from brokerdemo.broker.core.controller.elections import first_state, is_at_rest, next_state
from brokerdemo.broker.znodes import NEVER_A_MEMBER, Handover, PartitionState, ReplicaAssignment

HOME = ReplicaAssignment((1, 2, 3))
MOVING = ReplicaAssignment((1, 4, 3, 2), adding=(4,), removing=(2,))


def state(
    leader: int, isr: tuple[int, ...], epochs: dict[int, int] | None = None, leader_epoch: int = 5
) -> PartitionState:
    return PartitionState(leader, leader_epoch, isr, 1, {b: 10 + b for b in isr} if epochs is None else epochs)


def handing_over(leader: int, isr: tuple[int, ...], *successors: int, ready: int | None = None) -> PartitionState:
    return replace(state(leader, isr), handover=Handover(successors, ready))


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
    after = next_state(
        assignment, before, brokers, controller_epoch=7, return_to_preferred=True, waits_for_handover=False
    )
    if expected is None:
        assert after is None
        return
    assert after is not None
    assert (after.leader, tuple(sorted(after.isr))) == expected
    stayed = {b for b in before.isr if b in brokers and brokers[b] == before.broker_epochs.get(b, brokers[b])}
    has_only_lost_followers = after.leader == before.leader and set(after.isr) == stayed
    assert after.leader_epoch == before.leader_epoch + (0 if has_only_lost_followers else 1)
    assert after.controller_epoch == 7
    if after.leader != -1:
        assert after.broker_epochs == {b: brokers[b] for b in after.isr}


ALL, MOVED = (1, 2, 3), (1, 2, 3, 4)
HANDOVERS = {
    # assignment, state, options: expected leader, ISR, leader epoch and handover, or None
    "only the preferred replica succeeds a leader that may stay": (
        (HOME, state(2, ALL), {"return_to_preferred": True}),
        (2, ALL, 5, Handover((1,))),
    ),
    "any member of the new ISR succeeds a leader that must go": (
        (MOVING, state(2, MOVED), {}),
        (2, MOVED, 5, Handover((1, 4, 3))),
    ),
    "the controller waits for the leader": ((HOME, handing_over(2, ALL, 1), {}), None),
    "a resigning leader is not kept because it is preferred": (
        (HOME, handing_over(1, ALL, 2), {"return_to_preferred": True}),
        None,
    ),
    "the ready successor leads": ((HOME, handing_over(2, ALL, 1, ready=1), {}), (1, ALL, 6, None)),
    "a later successor is ready": ((MOVING, handing_over(2, MOVED, 1, 4, 3, ready=3), {}), (3, (1, 3, 4), 6, None)),
    "a dead follower leaves at once": (
        (HOME, handing_over(2, ALL, 1), {"live": live(1, 2)}),
        (2, (1, 2), 5, Handover((1,))),
    ),
    "the ready successor has restarted": (
        (HOME, handing_over(2, ALL, 1, ready=1), {"live": live(*ALL, bounced=(1,))}),
        (2, (2, 3), 5, None),
    ),
    "the ready successor stops too": (
        (HOME, handing_over(1, ALL, 2, 3, ready=2), {"stopping": {1, 2}}),
        (1, (1, 3), 5, Handover((3,))),
    ),
    "all brokers stop": ((HOME, handing_over(1, ALL, 2, 3, ready=2), {"stopping": {1, 2, 3}}), (1, ALL, 5, None)),
    "a dead leader is not waited for": ((HOME, handing_over(1, ALL, 3), {"live": live(2, 3)}), (2, (2, 3), 6, None)),
    "the ready successor of a dead leader has the most records": (
        (HOME, handing_over(1, ALL, 2, 3, ready=3), {"live": live(2, 3), "return_to_preferred": True}),
        (3, (2, 3), 6, None),
    ),
}


@pytest.mark.parametrize(("given", "expected"), HANDOVERS.values(), ids=HANDOVERS)
def test_handover(given, expected) -> None:
    assignment, before, options = given
    options = {"live": live(*MOVED), "return_to_preferred": False} | options
    after = next_state(assignment, before, controller_epoch=7, **options)
    assert (after and (after.leader, tuple(sorted(after.isr)), after.leader_epoch, after.handover)) == expected


def test_a_partition_is_not_at_rest_during_a_handover() -> None:
    assert is_at_rest(HOME, state(1, ALL), live(*ALL))
    assert not is_at_rest(HOME, handing_over(1, ALL, 2), live(*ALL))


def test_leadership_stays_when_rebalancing_is_off() -> None:
    before = state(2, (1, 2, 3))
    assert next_state(HOME, before, live(1, 2, 3), controller_epoch=7, return_to_preferred=False) is None


def test_a_stopping_broker_hands_over() -> None:
    def after(before: PartitionState, stopping: set[int]) -> PartitionState | None:
        return next_state(
            HOME, before, live(1, 2, 3), controller_epoch=7, return_to_preferred=True, stopping=frozenset(stopping)
        )

    requested = after(state(1, (1, 2, 3)), {1})
    assert requested == handing_over(1, (1, 2, 3), 2, 3)
    handed_over = after(handing_over(1, (1, 2, 3), 2, 3, ready=2), {1})
    assert handed_over is not None
    assert (handed_over.leader, handed_over.isr) == (2, (2, 3))
    assert after(state(1, (1,)), {1}) is None, "nobody else has the records"


def test_the_first_state_is_led_by_the_first_live_replica() -> None:
    expected = PartitionState(2, 0, (2, 3), 4, {2: 12, 3: 13}, former_isr={1: NEVER_A_MEMBER})
    assert first_state(HOME, live(2, 3), controller_epoch=4) == expected
    assert first_state(HOME, live(5), controller_epoch=4) is None


@pytest.mark.parametrize(("is_synced", "leader_epoch"), [(False, 5), (True, 6)])
def test_the_loss_of_a_follower_begins_an_epoch_only_if_the_log_is_synced(is_synced, leader_epoch) -> None:
    options = {"controller_epoch": 1, "return_to_preferred": False, "dates_isr_changes": is_synced}
    after = next_state(HOME, state(1, (1, 2, 3)), live(1, 3), **options)
    assert (after.leader, after.isr, after.leader_epoch) == (1, (1, 3), leader_epoch)
