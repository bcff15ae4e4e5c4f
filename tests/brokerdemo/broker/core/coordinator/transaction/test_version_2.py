"""Version 2 of the transaction protocol (KIP-890), in which every transaction has an epoch of its own."""

import pytest

from brokerdemo.broker.core.coordinator.transaction import (
    EPOCH_MAX,
    NO_DATA_LOSS,
    NO_PRODUCER,
    WAIT_MS,
    DataLoss,
    Producer,
    Stored,
    Transaction,
    TxnState,
    read,
    transaction_record,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.transaction_versions import V1, V2
from tests.brokerdemo.broker.core.coordinator.transaction.coordinator import P0, TIMEOUT_MS, Coordinator

UNUSED_ID = 900
LOSS = DataLoss(last_epoch=3, current_epoch=3)


def end(coordinator, producer, committed, loss=NO_DATA_LOSS):
    """Send EndTxn, write the markers if there is a decision, and return the response."""
    coordinator.transaction.end_and_bump_epoch(producer, committed, UNUSED_ID, "end", coordinator.now_ms, loss)
    coordinator.process_outputs()
    if coordinator.transaction.decided:
        coordinator.mark()
    return coordinator.answers.pop("end")


def with_open_transaction(producer):
    coordinator = Coordinator(Transaction.load("id", Stored(producer, TIMEOUT_MS)))
    coordinator.add(producer, P0)
    return coordinator


def after_failover(coordinator):
    return Coordinator(Transaction.load(*read(transaction_record("id", coordinator.stored))))


@pytest.mark.parametrize("committed", [True, False])
def test_a_request_can_be_repeated_but_cannot_reach_the_next_transaction(committed):
    coordinator = with_open_transaction(first := Producer(7, 0))
    assert end(coordinator, first, committed) == end(coordinator, first, committed) == (ErrorCode.NONE, Producer(7, 1))
    assert end(coordinator, first, not committed) == (ErrorCode.INVALID_TXN_STATE, NO_PRODUCER)
    assert coordinator.add(first, P0) is ErrorCode.PRODUCER_FENCED
    assert coordinator.add(first.successor, P0) is ErrorCode.NONE
    assert end(coordinator, first, committed) == (ErrorCode.PRODUCER_FENCED, NO_PRODUCER)
    assert coordinator.stored.state is TxnState.ONGOING


def test_without_an_open_transaction_a_producer_may_abort_but_not_commit():
    coordinator = Coordinator()
    producer = coordinator.init()
    assert end(coordinator, producer, True) == (ErrorCode.INVALID_TXN_STATE, NO_PRODUCER)
    assert end(coordinator, producer, False) == (ErrorCode.NONE, producer.successor)


@pytest.mark.parametrize(
    ("version", "response"), [(V1, (ErrorCode.PRODUCER_FENCED, NO_PRODUCER)), (V2, (ErrorCode.NONE, Producer(7, 1)))]
)
def test_a_timeout_fences_the_producer_only_in_version_1(version, response):
    coordinator = with_open_transaction(Producer(7, 0))
    coordinator.transaction.tick(TIMEOUT_MS, version)
    coordinator.process_outputs()
    coordinator.mark()
    assert end(coordinator, Producer(7, 0), False) == response


def test_a_delayed_duplicate_after_a_data_loss_does_not_replace_the_id_of_a_live_producer():
    coordinator = with_open_transaction(first := Producer(7, 0))
    response = end(coordinator, first, True)
    coordinator = after_failover(coordinator)
    assert end(coordinator, first, True, LOSS) == response
    assert coordinator.add(first.successor, P0) is ErrorCode.NONE
    assert end(coordinator, first.successor, True, LOSS) == (ErrorCode.NONE, Producer(UNUSED_ID, 0))


def test_a_producer_that_times_out_after_a_data_loss_gets_a_new_id():
    coordinator = with_open_transaction(first := Producer(7, 0))
    coordinator.transaction.tick(TIMEOUT_MS, V2, LOSS)
    coordinator.process_outputs()
    coordinator.mark()
    coordinator = after_failover(coordinator)
    for _ in range(2):
        assert end(coordinator, first, False, LOSS) == (ErrorCode.NONE, Producer(UNUSED_ID, 0))


@pytest.mark.parametrize("version", [V1, V2])
def test_a_timeout_after_a_data_loss_does_not_revive_a_lost_epoch(version):
    """The lost records issued the next epoch, whose producer is in the middle of a transaction of its own."""
    coordinator = with_open_transaction(first := Producer(7, 0))
    coordinator.transaction.tick(TIMEOUT_MS, version, LOSS)
    coordinator.process_outputs()
    coordinator.mark()
    coordinator = after_failover(coordinator)
    assert coordinator.add(first.successor, P0) is ErrorCode.PRODUCER_FENCED


def test_a_producer_whose_epochs_are_used_up_gets_a_new_id():
    coordinator = with_open_transaction(last := Producer(7, EPOCH_MAX - 1))
    assert end(coordinator, last, True) == end(coordinator, last, True) == (ErrorCode.NONE, Producer(UNUSED_ID, 0))
    assert coordinator.add(Producer(UNUSED_ID, 0), P0) is ErrorCode.NONE


@pytest.mark.parametrize(
    ("asked", "continues_as"),
    [(Producer(7, 0), Producer(7, 1)), (Producer(7, EPOCH_MAX - 1), Producer(UNUSED_ID, 0))],
)
def test_a_recovering_producer_is_not_fenced_by_the_slow_abort_of_its_own_transaction(asked, continues_as):
    coordinator = with_open_transaction(asked)

    def init():
        coordinator.transaction.init_producer(asked, TIMEOUT_MS, UNUSED_ID, "init", coordinator.now_ms, version=V2)
        coordinator.process_outputs()
        coordinator.pass_ms(WAIT_MS)
        return coordinator.answers.pop("init")

    assert init() == (ErrorCode.CONCURRENT_TRANSACTIONS, NO_PRODUCER)
    coordinator.mark()
    assert init() == init() == (ErrorCode.NONE, continues_as)
    assert coordinator.stored.state is TxnState.COMPLETE_ABORT
    coordinator.init("new instance")
    assert init() == (ErrorCode.PRODUCER_FENCED, NO_PRODUCER)
