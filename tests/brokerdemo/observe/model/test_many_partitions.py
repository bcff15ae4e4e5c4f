"""The model judges partitions in the same situation only once, and still tells different ones apart."""

from unittest import mock

from brokerdemo.observe.model import outages
from brokerdemo.observe.model.failover import Failover
from brokerdemo.observe.model.outages import Cause
from tests.brokerdemo.observe.recorded import Log

CONTROLLER = 4


def create(log, replicas, numbers):
    log.add(
        -100,
        "assignment_written",
        CONTROLLER,
        controller_epoch=1,
        partitions=[],
        replicas=[["big", number, replicas] for number in numbers],
    )
    elect(log, -100, numbers, replicas, epoch=0)


def elect(log, ms, numbers, isr, epoch):
    """Make the first broker of `isr` the leader of these partitions, and let all of its brokers start."""
    for number in numbers:
        where = {"topic": "big", "partition": number, "leader_epoch": epoch}
        log.add(ms, "isr_changed", CONTROLLER, controller_epoch=1, isr=isr, leader=isr[0], **where)
        log.add(ms, "leader_started", isr[0], **where)
        for follower in isr[1:]:
            log.add(ms, "follower_started", follower, leader=isr[0], **where)


def test_the_work_for_a_failover_does_not_grow_with_the_partitions_that_the_target_has_followed():
    log = Log()
    create(log, [2, 3, 1], range(200))
    with (
        mock.patch.object(outages, "cause_of", wraps=outages.cause_of) as cause_of,
        mock.patch.object(Failover, "apply", autospec=True, side_effect=Failover.apply) as apply,
    ):
        log.inject(0, "kill", 1)
        log.lose(10, 1)
        elect(log, 20, range(200), [2, 3], epoch=1)
        log.elect(30, 2, [2, 3])
    log.check(100)
    assert log.moments()[0] == 40
    assert cause_of.call_count < 20
    assert apply.call_count < 20


def test_a_fenced_follower_holds_up_only_the_partitions_whose_election_it_has_missed():
    log = Log()
    create(log, [2, 3, 1], range(2))
    log.add(0, "broker_fenced", 3, reason="silence")
    for number in range(2):
        where = {"topic": "big", "partition": number, "leader_epoch": 1}
        log.add(10, "isr_changed", CONTROLLER, controller_epoch=1, isr=[2, 3, 1], leader=2, **where)
        log.add(10, "leader_started", 2, **where)
    log.add(20, "follower_started", 3, leader=2, topic="big", partition=0, leader_epoch=1)
    assert log.model.outages.causes() == {("big", 1): Cause.FOLLOWER_CUT}
