"""Idempotent producers: duplicates, sequence gaps, epochs, expiry and snapshots."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.broker.core.replication.producer_state_manager import IDLE_MIN_MS, ProducerStateManager
from brokerdemo.broker.storage.producer_snapshots import decode_snapshot, encode_snapshot
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import BatchHeader, Record, TxnMarker, build, read_header
from tests.brokerdemo.histories import examples

MAX = 2**31 - 1


def batch(
    sequence: int,
    count: int = 1,
    *,
    producer: int = 5,
    epoch: int = 0,
    at: int = 0,
    now_ms: int = 0,
    transactional: bool = False,
    control: bool = False,
) -> BatchHeader:
    return read_header(
        build(
            [Record(b"", timestamp_ms=now_ms)] * count,
            base_offset=at,
            producer_id=producer,
            producer_epoch=epoch,
            base_sequence=sequence,
            is_transactional=transactional,
            is_control=control,
        )
    )


def after(*batches: BatchHeader) -> ProducerStateManager:
    states = ProducerStateManager()
    offset = 0
    for header in batches:
        assert states.check(header) is None
        states.update(header._replace(base_offset=offset))
        offset += header.record_count
    return states


FIVE = [batch(n * 2, 2) for n in range(5)]
WRAPPED = ProducerStateManager()
WRAPPED.update(batch(MAX - 1, 3))


@pytest.mark.parametrize(
    ("states", "sent", "answer"),
    [
        (after(), batch(0), None),
        (after(), batch(3), None),
        (after(*FIVE), batch(10), None),
        (after(batch(0, transactional=True)), batch(1, transactional=True), None),
        (after(batch(0, transactional=True)), batch(1), ErrorCode.INVALID_TXN_STATE),
        (after(*FIVE), batch(11), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (after(*FIVE), batch(8, 2), 8),
        (after(*FIVE), batch(0, 2), 0),
        (after(*FIVE, batch(10)), batch(0, 2), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (after(*FIVE), batch(8, 1), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (after(*FIVE), batch(0, epoch=1), None),
        (after(*FIVE), batch(10, epoch=1), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (after(*FIVE, batch(0, epoch=1)), batch(1), ErrorCode.INVALID_PRODUCER_EPOCH),
        (after(*FIVE), batch(-1, producer=-1, epoch=-1), None),
        (WRAPPED, batch(1), None),
        (WRAPPED, batch(MAX - 1, 3), 0),
    ],
)
def test_a_batch_is_accepted_deduplicated_or_rejected(
    states: ProducerStateManager, sent: BatchHeader, answer: int | ErrorCode | None
) -> None:
    """The expected result is None for a new batch, and the offset of the first copy for a duplicate."""
    if isinstance(answer, ErrorCode):
        with pytest.raises(KafkaError) as caught:
            states.check(sent)
        assert caught.value.code == answer
    else:
        duplicate = states.check(sent)
        assert (None if duplicate is None else duplicate.first_offset) == answer


def test_a_transaction_is_open_until_its_control_batch() -> None:
    states = after(batch(0, transactional=True), batch(1, transactional=True))
    assert states.producers[5].transaction_offset == 0
    assert states.first_unstable_offset(2) == 0
    aborted = states.update(batch(-1, at=2, transactional=True, control=True), TxnMarker(False, 3))
    assert aborted == (5, 0, 2, 3)
    assert states.producers[5].transaction_offset == -1
    assert states.first_unstable_offset(2) == 0, "the marker is not committed yet"
    assert states.first_unstable_offset(3) is None
    assert states.check(batch(2)) is None  # a control batch has no sequence number


@pytest.mark.parametrize(
    ("epoch", "coordinator_epoch", "error"),
    [
        (1, 3, None),
        (2, 4, None),
        (0, 4, ErrorCode.INVALID_PRODUCER_EPOCH),
        (1, 2, ErrorCode.TRANSACTION_COORDINATOR_FENCED),
    ],
)
def test_a_late_marker_ends_nothing(epoch: int, coordinator_epoch: int, error: ErrorCode | None) -> None:
    states = after(batch(0, epoch=1, transactional=True))
    states.update(batch(-1, epoch=1, transactional=True, control=True), TxnMarker(True, 3))
    sent = batch(-1, epoch=epoch, transactional=True, control=True), TxnMarker(True, coordinator_epoch)
    if error is None:
        states.check_marker(*sent)
    else:
        with pytest.raises(KafkaError) as caught:
            states.check_marker(*sent)
        assert caught.value.code == error


def test_a_producer_may_continue_on_a_replica_that_has_only_its_marker() -> None:
    states = ProducerStateManager()
    states.update(batch(-1, transactional=True, control=True), TxnMarker(True, 0))
    assert states.check(batch(7, transactional=True)) is None


def test_idle_producers_expire_and_may_continue() -> None:
    states = after(batch(0, now_ms=10), batch(0, producer=6, now_ms=20), batch(0, producer=7, transactional=True))
    states.expire(before_ms=15, now_ms=100)
    states.expire(before_ms=15, now_ms=100 + IDLE_MIN_MS)
    assert set(states.producers) == {6, 7}  # the transaction of 7 is open
    assert states.check(batch(1)) is None


def test_an_active_producer_with_old_timestamps_does_not_expire() -> None:
    states = ProducerStateManager()
    for sequence in range(3):
        states.update(batch(sequence, at=sequence))
        states.expire(before_ms=15, now_ms=100 + sequence * IDLE_MIN_MS)
        assert states.check(batch(sequence)) is not None


headers = st.lists(
    st.builds(
        batch,
        sequence=st.integers(0, MAX),
        count=st.integers(1, 3),
        producer=st.integers(0, 3),
        epoch=st.integers(0, 2),
        at=st.integers(0, 1 << 40),
        now_ms=st.integers(0, 1 << 40),
        transactional=st.booleans(),
    ),
    max_size=30,
)


@examples(30)
@given(headers)
def test_a_snapshot_holds_everything(given_headers: list[BatchHeader]) -> None:
    states = ProducerStateManager()
    for header in given_headers:
        states.update(header)
    assert decode_snapshot(encode_snapshot(states)) == states


@examples(30)
@given(st.integers(0, 90), st.integers(1, 255))
def test_a_damaged_snapshot_is_rejected(position: int, flipped: int) -> None:
    snapshot = bytearray(encode_snapshot(after(batch(0), batch(1))))
    snapshot[position % len(snapshot)] ^= flipped
    with pytest.raises(ValueError, match="snapshot"):
        decode_snapshot(snapshot)
    with pytest.raises(ValueError, match="snapshot"):
        decode_snapshot(snapshot[:position])
