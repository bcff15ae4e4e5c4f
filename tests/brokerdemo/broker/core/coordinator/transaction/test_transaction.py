"""The rules of a transactional id, one at a time: requests and time go in, and responses and writes come out."""

import pytest

from brokerdemo.broker.core.coordinator.transaction import (
    EPOCH_MAX,
    NO_PRODUCER,
    RETRY_MS,
    WAIT_MS,
    DataLoss,
    Producer,
    Stored,
    Transaction,
    TransactionStateManager,
    TxnState,
    read,
    transaction_record,
)
from brokerdemo.common.internal_topics import TRANSACTIONS_TOPIC, partition_of
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record
from tests.brokerdemo.broker.core.coordinator.transaction.coordinator import P0, P1, TIMEOUT_MS, Coordinator


def test_a_commit() -> None:
    coordinator = Coordinator()
    producer = coordinator.init()
    assert producer == Producer(101, 0)
    assert coordinator.add(producer, P0) is ErrorCode.NONE
    assert coordinator.add(producer, P0, P1) is ErrorCode.NONE
    assert coordinator.end(producer, committed=True) is ErrorCode.NONE
    assert (coordinator.stored.state, coordinator.stored.partitions) == (TxnState.PREPARE_COMMIT, {P0, P1})
    coordinator.mark()
    assert (coordinator.stored.state, coordinator.stored.partitions) == (TxnState.COMPLETE_COMMIT, frozenset())
    assert coordinator.end(producer, committed=True) is ErrorCode.NONE, "the first answer may have been lost"
    assert coordinator.end(producer, committed=False) is ErrorCode.INVALID_TXN_STATE


def test_the_next_transaction_waits_for_the_markers_of_the_last_one() -> None:
    coordinator = Coordinator()
    producer = coordinator.init()
    coordinator.add(producer, P0)
    coordinator.end(producer, committed=False)
    assert coordinator.add(producer, P1) is None
    coordinator.mark()
    assert coordinator._told("add") is ErrorCode.NONE
    assert (coordinator.stored.state, coordinator.stored.partitions) == (TxnState.ONGOING, {P1})


def test_slow_markers_make_the_client_retry() -> None:
    coordinator = Coordinator()
    producer = coordinator.init()
    coordinator.add(producer, P0)
    coordinator.end(producer, committed=True)
    assert coordinator.add(producer, P0) is None
    coordinator.pass_ms(WAIT_MS)
    assert coordinator._told("add") is ErrorCode.CONCURRENT_TRANSACTIONS


def test_a_new_instance_aborts_the_transaction_of_the_last_one_and_fences_it() -> None:
    coordinator = Coordinator()
    first = coordinator.init()
    coordinator.add(first, P0)
    assert coordinator.init("second") == NO_PRODUCER, "it waits for the markers"
    assert (coordinator.stored.state, coordinator.stored.producer.epoch) == (TxnState.PREPARE_ABORT, 1)
    assert coordinator.add(first, P1) is ErrorCode.PRODUCER_FENCED
    assert coordinator.end(first, committed=True) is ErrorCode.PRODUCER_FENCED
    coordinator.mark()
    assert coordinator.answers["second"] == (ErrorCode.NONE, Producer(first.id, 2))


def test_a_transaction_that_takes_too_long_is_aborted() -> None:
    coordinator = Coordinator()
    producer = coordinator.init()
    coordinator.add(producer, P0)
    coordinator.pass_ms(TIMEOUT_MS - 1)
    assert coordinator.stored.state is TxnState.ONGOING
    coordinator.pass_ms(1)
    assert coordinator.stored.state is TxnState.PREPARE_ABORT
    coordinator.mark()
    assert coordinator.end(producer, committed=True) is ErrorCode.PRODUCER_FENCED


@pytest.mark.parametrize("loaded", [False, True])
def test_a_producer_recovers_from_an_error_with_a_new_epoch(loaded: bool) -> None:
    """The producer sends its current epoch. The response may be lost, and the coordinator may fail over meanwhile."""
    coordinator = Coordinator()
    first = coordinator.init()
    second = coordinator.init("again", first)
    assert second == Producer(first.id, 1)
    if loaded:
        record = transaction_record("id", coordinator.stored)
        coordinator = Coordinator(Transaction.load(*read(record)))
    assert coordinator.init("repeated", first) == second
    assert coordinator.init("third", second) == Producer(first.id, 2)
    coordinator.init("zombie", first)
    assert coordinator.answers["zombie"] == (ErrorCode.PRODUCER_FENCED, NO_PRODUCER)


def test_a_producer_id_with_exhausted_epochs_is_replaced() -> None:
    last = Producer(7, EPOCH_MAX - 1)
    coordinator = Coordinator(Transaction("id", Stored(last, TIMEOUT_MS)))
    coordinator.add(last, P0)
    coordinator.init("next")
    assert coordinator.stored.producer == Producer(7, EPOCH_MAX), "there is one left for the abort"
    coordinator.mark()
    assert coordinator.answers["next"] == (ErrorCode.NONE, Producer(101, 0))


@pytest.mark.parametrize("timeout_ms", [0, -1])
def test_a_timeout_out_of_range_is_rejected(timeout_ms: int) -> None:
    coordinator = Coordinator()
    coordinator.init(timeout_ms=timeout_ms)
    assert coordinator.answers["init"][0] is ErrorCode.INVALID_TRANSACTION_TIMEOUT
    assert coordinator.transaction.is_unused


def test_nothing_is_decided_that_is_not_stored() -> None:
    coordinator = Coordinator()
    producer = coordinator.init()
    coordinator.add(producer, P0)
    coordinator.store_error = ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert coordinator.end(producer, committed=True) is ErrorCode.COORDINATOR_NOT_AVAILABLE
    coordinator.init("next")
    assert coordinator.answers["next"][0] is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert not coordinator.transaction.decided
    coordinator.pass_ms(TIMEOUT_MS)
    coordinator.store_error = ErrorCode.NONE
    coordinator.pass_ms(RETRY_MS)
    assert coordinator.stored.state is TxnState.PREPARE_ABORT
    coordinator.store_error = ErrorCode.COORDINATOR_NOT_AVAILABLE
    coordinator.mark()
    coordinator.store_error = ErrorCode.NONE
    coordinator.pass_ms(RETRY_MS)
    assert coordinator.stored.state is TxnState.COMPLETE_ABORT


def test_a_deposed_coordinator_fails_waiting_requests() -> None:
    coordinator = Coordinator()
    producer = coordinator.init()
    coordinator.add(producer, P0)
    coordinator.end(producer, committed=True)
    assert coordinator.add(producer, P0) is None
    coordinator.transaction.stand_down(ErrorCode.NOT_COORDINATOR)
    assert coordinator._told("add") is ErrorCode.NOT_COORDINATOR


def test_the_next_coordinator_completes_a_decided_transaction() -> None:
    stored = Stored(Producer(7, 3), TIMEOUT_MS, TxnState.PREPARE_COMMIT, frozenset({P0, P1}), 5, 4, Producer(7, 2))
    shard = TransactionStateManager(partition_of("id", 8))
    shard.note([transaction_record("id", stored), Record(b"\x00\x01", b"\x00\x09?")])
    assert shard.load() == 1, f"a record of {TRANSACTIONS_TOPIC} in another version is left alone"
    transaction = shard.transaction("id")
    assert (transaction.stored, transaction.decided) == (stored, True)


@pytest.mark.parametrize(
    ("issued_in", "loss_epoch", "expected"),
    [(0, 0, Producer(7, 4)), (5, 5, Producer(7, 4)), (5, 6, Producer(8, 0)), (0, 6, Producer(8, 0))],
)
def test_a_producer_gets_a_new_id_if_its_later_epochs_may_have_been_lost(
    issued_in: int, loss_epoch: int, expected: Producer
) -> None:
    _, stored = read(transaction_record("id", Stored(Producer(7, 3), TIMEOUT_MS, issued_in=issued_in)))
    coordinator = Coordinator(Transaction("id", stored))
    coordinator.transaction.init_producer(NO_PRODUCER, TIMEOUT_MS, 8, "init", 0, DataLoss(loss_epoch, 9))
    coordinator.process_outputs()
    assert (coordinator.stored.producer, coordinator.stored.issued_in) == (expected, 9)


def test_a_producer_that_bumps_its_epoch_is_not_fenced_by_slow_markers() -> None:
    coordinator = Coordinator()
    producer = coordinator.init()
    coordinator.add(producer, P0)
    coordinator.init("bump", asked=producer)
    coordinator.pass_ms(10 * WAIT_MS)
    coordinator.mark()
    assert coordinator.answers["bump"] == (ErrorCode.NONE, Producer(producer.id, 2))


def test_only_an_id_without_a_transaction_is_idle() -> None:
    coordinator = Coordinator()
    producer = coordinator.init()
    assert (coordinator.transaction.is_idle_since(-1), coordinator.transaction.is_idle_since(0)) == (False, True)
    coordinator.pass_ms(100)
    coordinator.add(producer, P0)
    assert not coordinator.transaction.is_idle_since(1000)
    coordinator.end(producer, committed=True)
    assert not coordinator.transaction.is_idle_since(1000), "its markers are not written yet"
    coordinator.mark()
    _, stored = read(transaction_record("id", coordinator.stored._replace(changed_ms=100)))
    for transaction in (coordinator.transaction, Transaction.load("id", stored)):
        assert (transaction.is_idle_since(99), transaction.is_idle_since(100)) == (False, True)


def test_an_expired_id_rejects_its_producer_and_accepts_a_new_one() -> None:
    coordinator = Coordinator()
    producer = coordinator.init()
    coordinator.add(producer, P0)
    coordinator.end(producer, committed=True)
    coordinator.transaction.expire("expire", coordinator.now_ms)
    assert coordinator.transaction.writes == [], "it waits for the markers"
    coordinator.mark()
    assert coordinator.transaction.is_unused
    assert coordinator.add(producer, P0) is coordinator.answers["expire"][0] is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert coordinator.init().id != producer.id
