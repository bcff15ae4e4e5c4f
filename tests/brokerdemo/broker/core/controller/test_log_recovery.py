"""Leader elections after possible data loss, as a table. `replication/lossy_simulation.py` tests them at random."""

from dataclasses import replace

import pytest

from brokerdemo.broker.core.controller.elections import first_state, next_state
from brokerdemo.broker.core.controller.log_recovery import awaited
from brokerdemo.broker.core.replication.leader_epochs import LeaderEpochs
from brokerdemo.broker.core.replication.partition import Partition, ReplicationSettings
from brokerdemo.broker.znodes import FormerMember, LogEnd, PartitionState, ReplicaAssignment

REPLICAS = ReplicaAssignment((1, 2, 3))
BEFORE, NOW = 10, 20  # the broker epoch of each broker before and after its restart
INTACT, LOSSY = BEFORE, NOW  # the values of `intact_since`

ALL_IN_SYNC = PartitionState(-1, 6, (1, 2, 3), 1, dict.fromkeys((1, 2, 3), BEFORE))
# Broker 3 left the ISR after leader epoch 3, and broker 2 after epoch 4.
LAST_STANDING = PartitionState(
    -1, 6, (1,), 1, {1: BEFORE}, former_isr={3: FormerMember(BEFORE, 3, 1), 2: FormerMember(BEFORE, 4, 2)}
)
# Broker 3 led epoch 3 and left the ISR, whose other members stayed.
TWO_STANDING = PartitionState(-1, 6, (1, 2), 1, {1: BEFORE, 2: BEFORE}, former_isr={3: FormerMember(BEFORE, 3, 1)})
EMPTY = (-1, 0)


def settle(state: PartitionState, brokers: dict[int, tuple[int, tuple]], **options: bool) -> object:
    """Run elections and log end reports until nothing changes. Return the leader, or the awaited brokers."""
    live = dict.fromkeys(brokers, NOW)
    intact_since = {broker: since for broker, (since, _) in brokers.items()}
    while state.leader == -1:
        new = next_state(
            REPLICAS, state, live, controller_epoch=2, return_to_preferred=False, intact_since=intact_since, **options
        )
        reports = {broker: LogEnd(NOW, *end) for broker, (_, end) in brokers.items()}
        if new is None and state.log_ends not in (None, reports):
            new = replace(state, log_ends=reports)
        if new is None:
            return awaited(REPLICAS, state, live, intact_since)
        state = PartitionState.decode(new.encode())
    assert (state.isr, state.log_ends) == ((state.leader,), None)
    return state.leader


TABLE = {
    # state, live brokers with their proofs and (last epoch, end offset), expected leader or awaited brokers
    "an intact member leads at once": (ALL_IN_SYNC, {2: (INTACT, (5, 9))}, 2),
    "an empty member waits for the others": (ALL_IN_SYNC, {1: (LOSSY, EMPTY)}, (2, 3)),
    "an intact member ends the wait": (ALL_IN_SYNC, {1: (LOSSY, EMPTY), 3: (INTACT, (5, 9))}, 3),
    "two of three are not enough": (ALL_IN_SYNC, {1: (LOSSY, (5, 9)), 2: (LOSSY, (5, 9))}, (3,)),
    "the longest log leads": (ALL_IN_SYNC, {1: (LOSSY, (5, 7)), 2: (LOSSY, (5, 9)), 3: (LOSSY, (5, 8))}, 2),
    "a later epoch beats a longer log": (ALL_IN_SYNC, {1: (LOSSY, (4, 99)), 2: (LOSSY, EMPTY), 3: (LOSSY, (5, 8))}, 3),
    "a log emptied by retention counts": (ALL_IN_SYNC, {1: (LOSSY, (5, 7)), 2: (LOSSY, (-1, 9)), 3: (LOSSY, EMPTY)}, 2),
    "also against a former member that ends at the same offset": (
        TWO_STANDING,
        {1: (LOSSY, EMPTY), 2: (LOSSY, (-1, 9)), 3: (INTACT, (3, 9, ((3, 8),)))},
        2,
    ),
    "not if an election has since given up its offsets": (
        replace(TWO_STANDING, loss_epoch=4),
        {1: (LOSSY, (5, 7)), 2: (LOSSY, (5, 6)), 3: (INTACT, (-1, 9))},
        1,
    ),
    "unless it was in sync after that election": (
        replace(TWO_STANDING, loss_epoch=3),
        {1: (LOSSY, (3, 7)), 2: (LOSSY, EMPTY), 3: (INTACT, (-1, 9))},
        3,
    ),
    "an empty last replica waits for former members": (LAST_STANDING, {1: (LOSSY, EMPTY)}, (2, 3)),
    "a record of a later epoch rules one out": (LAST_STANDING, {1: (LOSSY, (4, 5))}, (2,)),
    "or both": (LAST_STANDING, {1: (LOSSY, (5, 9))}, 1),
    "the intact one that left last is enough": (LAST_STANDING, {1: (LOSSY, EMPTY), 2: (INTACT, (2, 9))}, 2),
    "not if it may have lost records": (LAST_STANDING, {1: (LOSSY, EMPTY), 2: (LOSSY, (2, 9))}, (3,)),
    "nor if it may have started over after a loss": (
        replace(LAST_STANDING, loss_epoch=5),
        {1: (LOSSY, EMPTY), 2: (INTACT, EMPTY)},
        (3,),
    ),
    "the one that left first is not enough": (LAST_STANDING, {1: (LOSSY, EMPTY), 3: (INTACT, (2, 9))}, (2,)),
    "former members do not lead without the last": (LAST_STANDING, {2: (INTACT, (4, 9)), 3: (INTACT, (3, 5))}, (1,)),
    "an epoch that committed nothing loses": (
        TWO_STANDING,
        {1: (LOSSY, (2, 7)), 2: (LOSSY, EMPTY), 3: (LOSSY, (3, 9, ((3, 5),)))},
        1,
    ),
    "also if the logs diverge before that epoch": (
        TWO_STANDING,
        {1: (LOSSY, (2, 7)), 2: (LOSSY, EMPTY), 3: (LOSSY, (3, 9, ((1, 5), (3, 8))))},
        1,
    ),
    "also against a member that left later": (
        LAST_STANDING,
        {1: (LOSSY, EMPTY), 2: (LOSSY, (2, 7)), 3: (LOSSY, (3, 6, ((3, 5),)))},
        2,
    ),
    "but not against one that left earlier": (
        LAST_STANDING,
        {1: (LOSSY, EMPTY), 2: (LOSSY, (4, 6, ((4, 5),))), 3: (LOSSY, (2, 7))},
        2,
    ),
    "nor against a prefix of its log": (
        TWO_STANDING,
        {1: (LOSSY, (2, 5)), 2: (LOSSY, EMPTY), 3: (LOSSY, (3, 9, ((2, 4), (3, 5))))},
        3,
    ),
    "a state of an earlier release names nobody": (replace(LAST_STANDING, former_isr={}), {1: (LOSSY, (5, 9))}, (2, 3)),
}


@pytest.mark.parametrize(("state", "brokers", "expected"), TABLE.values(), ids=TABLE)
def test_election(state, brokers, expected) -> None:
    assert settle(state, brokers) == expected


@pytest.mark.parametrize("option", ["unclean", "forced"])
def test_an_unclean_election_takes_the_best_live_replica(option: str) -> None:
    assert settle(LAST_STANDING, {3: (INTACT, (3, 5)), 2: (INTACT, (4, 9))}, **{option: True}) == 2
    waiting = replace(ALL_IN_SYNC, log_ends={1: LogEnd(NOW, *EMPTY), 2: LogEnd(NOW, 5, 9)})
    assert settle(waiting, {1: (LOSSY, EMPTY), 2: (LOSSY, (5, 9))}, **{option: True}) == 2


def test_an_empty_log_of_a_coordinator_does_not_count() -> None:
    """Its deleted records were still needed: they had been copied to the end of the log, which it has lost."""
    brokers = {1: (LOSSY, EMPTY), 2: (LOSSY, (-1, 9)), 3: (INTACT, (3, 7))}
    assert [settle(TWO_STANDING, brokers, is_internal=is_internal) for is_internal in (False, True)] == [2, 3]


def test_a_report_is_void_after_a_restart() -> None:
    state = replace(ALL_IN_SYNC, log_ends={broker: LogEnd(NOW, 5, 9) for broker in (1, 2, 3)})
    live = {1: NOW + 1, 2: NOW, 3: NOW}
    assert awaited(REPLICAS, state, live, live) == (1,)


def test_a_replica_that_was_never_in_sync_is_not_awaited() -> None:
    state = first_state(REPLICAS, {1: BEFORE}, controller_epoch=1)
    assert state is not None
    assert settle(replace(state, leader=-1), {1: (LOSSY, EMPTY)}) == 1


@pytest.mark.parametrize(
    ("replicas", "state", "intact_since", "loss_epoch"),
    [
        pytest.param((1, 2, 3), LAST_STANDING, {1: INTACT}, 0, id="an intact member"),
        pytest.param((1,), LAST_STANDING, {1: LOSSY}, 7, id="a sole replica"),
        pytest.param((1, 2, 3), LAST_STANDING, {2: INTACT}, 7, id="an unclean election"),
        pytest.param(
            (1, 2, 3), replace(LAST_STANDING, log_ends={1: LogEnd(NOW, 5, 9)}), {1: LOSSY}, 7, id="the longest log"
        ),
    ],
)
def test_an_election_that_may_lose_records_stores_its_epoch(replicas, state, intact_since, loss_epoch: int) -> None:
    def elect(state: PartitionState, live: dict[int, int], **options: object) -> PartitionState:
        new = next_state(
            ReplicaAssignment(replicas), state, live, controller_epoch=2, return_to_preferred=False, **options
        )
        return PartitionState.decode(new.encode())

    state = elect(state, dict.fromkeys(intact_since, NOW), intact_since=intact_since, unclean=True)
    assert (state.leader_epoch, state.loss_epoch) == (7, loss_epoch)
    assert elect(state, {}).loss_epoch == loss_epoch


@pytest.mark.parametrize(("high_watermark", "loss_epoch", "leader"), [(8, 0, 3), (5, 0, 1), (8, 4, 1)])
def test_a_restored_backup_does_not_rule_out_an_epoch_with_committed_records(
    high_watermark: int, loss_epoch: int, leader: int
) -> None:
    """Broker 1 has records up to offset 10 that it truncated after the backup. Broker 3 has epoch 3 from offset 5."""
    state = replace(TWO_STANDING, loss_epoch=loss_epoch)
    partition = Partition(3, ReplicationSettings(2, 100), high_watermark, 9, state=state)
    report = partition.log_end(LeaderEpochs([(2, 0), (3, 5)]))
    assert settle(state, {1: (LOSSY, (2, 10)), 2: (LOSSY, EMPTY), 3: (LOSSY, report[1:])}) == leader
