"""What the controller and a replica do about a damaged log."""

from dataclasses import replace

import pytest

from brokerdemo.broker.core.controller.elections import giving_up_damage, is_at_rest, next_state
from brokerdemo.broker.core.controller.replica_moves import begin, finish
from brokerdemo.broker.core.replication.damage import OwnDamage
from brokerdemo.broker.znodes import DAMAGED_RANGES_MAX, Damage, Handover, PartitionState, Repair, ReplicaAssignment

ALL = (1, 2, 3)
HOME, LIVE = ReplicaAssignment(ALL), {1: 101, 2: 102, 3: 103}
SHRINKING = begin(HOME, (1,))
PENDING = Damage(((10, 19),), Repair.PENDING)


def state(*damaged: int, isr: tuple[int, ...] = ALL, **fields) -> PartitionState:
    return PartitionState(1, 5, isr, 7, {b: LIVE[b] for b in isr}, damaged=dict.fromkeys(damaged, PENDING), **fields)


def after(before: PartitionState, assignment=HOME, live=LIVE) -> PartitionState:
    return next_state(assignment, before, live, controller_epoch=7, return_to_preferred=True) or before


ELECTIONS = {
    "a damaged follower leaves the ISR": ((state(2),), (1, (1, 3), None)),
    "a damaged leader hands over": ((state(1, 2),), (1, (1, 3), Handover((3,)))),
    "and then leaves the ISR": ((state(1, handover=Handover((2, 3), ready=2)),), (2, (2, 3), None)),
    "if no member is whole, all stay": ((state(*ALL),), (1, ALL, None)),
    "a whole follower succeeds a dead leader": ((state(2), HOME, {2: 102, 3: 103}), (3, (3,), None)),
    "no replica is removed before one is checked": ((state(), SHRINKING), (1, ALL, None)),
    "a checked replica remains alone": ((state(checked=(1,)), SHRINKING), (1, (1,), None)),
    "damage after the check keeps the others": ((state(1, checked=(1,)), SHRINKING), (1, ALL, Handover((2, 3)))),
}


@pytest.mark.parametrize(("given", "expected"), ELECTIONS.values(), ids=ELECTIONS)
def test_election(given, expected) -> None:
    new = after(*given)
    assert (new.leader, new.isr, new.handover) == expected


def test_a_move_keeps_the_old_replicas_while_no_member_is_whole() -> None:
    assert finish(SHRINKING, state(isr=(1,)), LIVE) == ReplicaAssignment((1,))
    assert finish(SHRINKING, state(1, isr=(1,)), LIVE) is None


def test_the_reports_of_a_finished_move_are_removed() -> None:
    final, before = ReplicaAssignment((1,)), state(2, isr=(1,), checked=(1,))
    assert not is_at_rest(final, before, LIVE)
    assert after(before, final) == state(isr=(1,))


def test_a_replica_reports_its_damage_until_it_is_whole() -> None:
    own = OwnDamage(2)
    assert own.report(state(), HOME) is None
    assert own.note([range(10, 20)])
    reported = own.report(state(), HOME)
    assert PartitionState.decode(reported.encode()) == state(2)
    assert (own.is_acted_on(reported), own.is_acted_on(after(reported))) == (False, True)
    own.clear()
    assert own.report(reported, HOME) == state()


def test_a_new_process_checks_its_log_before_it_withdraws_a_report() -> None:
    own = OwnDamage(2)
    assert (own.must_check(state(2), HOME), own.report(state(2), HOME)) == (True, None)
    own.checked_under = HOME
    assert own.report(state(2), HOME) == state()


def test_only_the_offsets_that_the_operator_was_shown_are_given_up() -> None:
    own = OwnDamage(1)
    own.note([range(10, 20)])
    own.note_unavailable([range(10, 15)])
    given_up = giving_up_damage(own.report(state(isr=(1,)), HOME))
    assert (own.given_up(given_up), own.report(given_up, HOME)) == ([range(10, 15)], None)
    own.note_unavailable([range(10, 20)])
    assert own.given_up(given_up) == []
    assert own.report(given_up, HOME) == replace(given_up, damaged={1: PENDING._replace(repair=Repair.UNAVAILABLE)})


def test_a_report_of_many_ranges_stays_small() -> None:
    damage = Damage.of([range(begin, begin + 1) for begin in range(0, 200, 2)], Repair.PENDING)
    assert (len(damage.offsets), damage.offsets[-1][1]) == (DAMAGED_RANGES_MAX, 198)
