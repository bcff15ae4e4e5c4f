"""A read-process-write service: for each order, it writes an invoice to every partition of the output topic."""

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from brokerdemo.common.internal_topics import OFFSETS_TOPIC, partition_of
from brokerdemo.kafka.api import API_VERSIONS, Api, ApiVersionsRequest, transactions
from brokerdemo.kafka.api import group_offsets as offsets
from brokerdemo.kafka.api.group_membership import TRANSACTION
from brokerdemo.kafka.api.produce import PRODUCE
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.server_connection import TRANSACTION_VERSION
from brokerdemo.kafka.transaction_versions import V2, V2_SINCE
from tests.simulation.checks.committed_log import name_of
from tests.simulation.parameters import INVOICES, SCRATCH
from tests.simulation.situations import CONTINUES, DELAYED, LATE_MARKER
from tests.simulation.system.kernel import kernel

from .client import ANY_BROKER, Coordinator, Leader, Route, error_of
from .members import GROUP_ERRORS, Member
from .offsets import fetch_and_check_offset

ABORTED_SHARE = 0.2
OFFSETS_PARTITIONS = "offsets.topic.num.partitions"
TIMED_OUT = (ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_EPOCH)
FORGOTTEN = (ErrorCode.INVALID_PRODUCER_ID_MAPPING, ErrorCode.INVALID_TXN_STATE)
"""The errors of a producer whose coordinator has lost its records."""
FETCHED_BYTES_MAX = 250  # so that a batch of invoices fits into the smallest segment


class BillingService:
    """One instance of the service. A restarted instance has the same transactional id, which is its client's name.

    Like the Java client, most instances use version 2 of the transaction protocol while the cluster has it. Copies of
    such requests are delivered late, during a later transaction, in which they must have no effect.
    """

    def __init__(self, member: Member) -> None:
        self._member = member
        self._client = member.client
        self._coordinator = Coordinator(TRANSACTION, self._client.name)
        self._producer: dict[str, int] = {}
        self._sequences = Counter[Leader]()
        self._initialized_s = 0.0
        self._knows_v2 = kernel.random.random() < 0.7
        self._uses_v2 = False
        self._sent: list[tuple[Route, Api, object]] = []  # in the current transaction
        self._delayed: list[tuple[Route, Api, object]] = []  # from earlier transactions
        self._markers: dict[bool, transactions.WritableTxnMarker] = {}  # of the latest commit and the latest abort

    async def run(self) -> None:
        """Process orders until cancelled. After an error that a correct client can get, begin a new producer epoch."""
        member = self._member
        while True:
            try:
                await self._choose_protocol()
                if not self._producer:
                    await self._init_producer()
                await member.poll()
                for number in self._partitions_in_turn():
                    await self._process(number)
            except KafkaError as error:
                is_forgotten = member.ledger.lost_coordinator_records_s[self._client.name] > self._initialized_s
                expected = [*TIMED_OUT, *GROUP_ERRORS, *(FORGOTTEN if is_forgotten else ())]
                if member.ledger.expired_s[self._client.name] > self._initialized_s:
                    expected.append(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
                if error.code not in expected:
                    raise
                member.positions = {}
                await self._recover()
            await member.think()

    def _partitions_in_turn(self) -> list[int]:
        """Return the assigned partitions, shuffled in a degraded cluster.

        This client sends no heartbeat during a call, so behind slow links it may lose its membership in every second
        transaction. In a fixed order, it would then never finish one for its second partition.
        """
        numbers = list(self._member.partitions)
        if self._member.ledger.is_degraded:
            kernel.random.shuffle(numbers)
        return numbers

    async def _choose_protocol(self) -> None:
        """Use the version of the transaction protocol that a broker reports in ApiVersions.

        After a switch to version 2, ask for a new producer epoch, so that a delayed request of version 1 is rejected.
        """
        if not self._knows_v2:
            return
        for response in await self._client.attempt(ANY_BROKER, API_VERSIONS, ApiVersionsRequest()):
            levels = {feature.name: feature.max_version_level for feature in response.finalized_features}
            used_v2, self._uses_v2 = self._uses_v2, levels.get(TRANSACTION_VERSION) == V2
            self._client.versions |= {api: since if self._uses_v2 else None for api, since in V2_SINCE.items()}
            if self._uses_v2 and not used_v2:
                self._producer = {}

    async def _init_producer(self) -> None:
        self._initialized_s = kernel.now
        timeout_ms = (4 if self._member.ledger.is_degraded else 2) * self._member.timeout_ms
        request = transactions.InitProducerIdRequest(
            transactional_id=self._client.name, transaction_timeout_ms=timeout_ms
        )
        self._continue_as(await self._client.call(self._coordinator, transactions.INIT_PRODUCER_ID, request))

    def _continue_as(self, response: transactions.InitProducerIdResponse | transactions.EndTxnResponse) -> None:
        self._producer = {"producer_id": response.producer_id, "producer_epoch": response.producer_epoch}
        self._sequences.clear()
        self._delayed, self._sent = [*self._delayed, *self._sent][-8:], []

    async def _recover(self) -> None:
        """Abort after an error. In version 2 the producer may then continue, even if its transaction has timed out."""
        if self._uses_v2 and self._producer and kernel.random.random() < 0.8:
            with suppress(KafkaError):
                await self._end(is_committed=False)
                kernel.situations[CONTINUES] += 1
                return
        self._producer = {}

    async def _end(self, *, is_committed: bool) -> None:
        request = transactions.EndTxnRequest(**self._identity, committed=is_committed)
        has_timed_out = [ErrorCode.INVALID_TXN_STATE] if self._uses_v2 and is_committed else []
        response = await self._call(self._coordinator, transactions.END_TXN, request, accept=has_timed_out)
        if response.error_code:
            raise KafkaError(ErrorCode.PRODUCER_FENCED)
        if self._uses_v2:
            self._continue_as(response)

    async def _call(self, route: Route, api: Api, request: object, accept: Iterable[ErrorCode] = ()) -> Any:
        """Send a request of the current transaction, sometimes after a delayed one of an earlier transaction."""
        if self._uses_v2:
            if self._delayed and kernel.random.random() < 0.2:
                kernel.situations[DELAYED] += 1
                await self._client.attempt(*self._delayed.pop(kernel.random.randrange(len(self._delayed))))
            self._sent.append((route, api, request))
        return await self._client.call(route, api, request, accept=accept)

    async def _process(self, number: int) -> None:
        """Process the next orders of a partition in one transaction. Abort some transactions on purpose."""
        member, ledger = self._member, self._member.ledger
        records, position = await member.read(number, FETCHED_BYTES_MAX)
        if position == member.positions[number]:
            return
        orders = [b"%s@%d" % (name_of(record), record.offset) for record in records]
        lost_responses, transaction = self._client.lost_responses, ledger.begin_transaction(self._client.name, orders)
        is_committed = not ledger.is_writing or kernel.random.random() > ABORTED_SHARE
        invoices = [transaction.name + b" " + order for order in orders]
        outputs = [Leader(INVOICES, each) for each in range(self._client.cluster.parameters.partitions[INVOICES])]
        for output in outputs if invoices else ():
            if self._uses_v2 and not is_committed and kernel.random.random() < 0.5:
                self._sent.append((output, PRODUCE, self._write(output, invoices[:2])))  # it arrives only late
                continue
            if not self._uses_v2:
                await self._client.call(self._coordinator, transactions.ADD_PARTITIONS_TO_TXN, self._add(output))
            for start in range(0, len(invoices), 2):
                await self._stay_in_group()
                await self._send(output, invoices[start : start + 2])
        is_clean = await self._write_to_scratch(transaction.name)
        # If its marker is lost, even an aborted transaction's offset can take effect.
        acknowledge = ledger.begin_commit(member.group, Leader(member.topic, number), position, transaction)
        await self._stay_in_group()
        await self._commit_offset(number, position, transaction.name)
        if ledger.is_writing and kernel.random.random() < 0.2:
            await self._client.think()  # so that faults and other clients often meet an open transaction

        transaction.may_commit = is_committed
        marker = self._offsets_marker(is_committed=is_committed)
        await self._end(is_committed=is_committed)
        kernel.note(self._client.name, f"has {'committed' if is_committed else 'aborted'} {transaction.name.decode()}")
        transaction.is_committed = is_committed
        if is_committed:
            member.positions[number] = position
            acknowledge()
        if self._uses_v2:
            self._markers[is_committed] = marker
            if (earlier := self._markers.get(not is_committed)) is not None and kernel.random.random() < 0.5:
                await self._repeat_marker(earlier, number)
        if not self._uses_v2 and (self._client.lost_responses > lost_responses or not is_clean):
            # In version 1, a delayed EndTxn would end the next transaction of the same epoch.
            await self._init_producer()

    async def _stay_in_group(self) -> None:
        """Raise `KafkaError` if a heartbeat shows a new assignment, so that the transaction is aborted."""
        if not await self._member.stays_in_group():
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)

    def _offsets_marker(self, *, is_committed: bool) -> transactions.WritableTxnMarker:
        """Return the marker of version 2 that ends the current transaction in the group's partition of the offsets."""
        number = partition_of(self._member.group, self._client.cluster.parameters.settings[OFFSETS_PARTITIONS])
        return transactions.WritableTxnMarker(
            producer_id=self._producer["producer_id"],
            producer_epoch=self._producer["producer_epoch"] + 1,
            transaction_result=is_committed,
            topics=[transactions.WritableTxnMarkerTopic(name=OFFSETS_TOPIC, partition_indexes=[number])],
            coordinator_epoch=0,
            transaction_version=V2,
        )

    async def _repeat_marker(self, marker: transactions.WritableTxnMarker, number: int) -> None:
        """Repeat an earlier transaction's marker, as a replaced coordinator may. Check that the offset is unchanged."""
        member, request = self._member, transactions.WriteTxnMarkersRequest(markers=[marker])
        kernel.situations[LATE_MARKER] += 1
        await self._stay_in_group()
        await self._client.attempt(member.coordinator, transactions.WRITE_TXN_MARKERS, request)
        await self._stay_in_group()
        await fetch_and_check_offset(self._client, member.ledger, member.group, Leader(member.topic, number))

    async def _send(self, output: Leader, names: list[bytes]) -> None:
        ledger, is_gap = self._member.ledger, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
        response = await self._call(output, PRODUCE, self._write(output, names), accept=[is_gap])
        if not error_of(response):
            ledger.acknowledged(
                self._client.name, output, response.responses[0].partition_responses[0].base_offset, names
            )
        elif ledger.may_be_out_of_order(output, self._producer["producer_id"], names) or (
            # As in Kafka, a leader that has copied none of them expects a transaction of version 2 to begin at 0.
            self._uses_v2 and ledger.has_deleted_batches_of(output, **self._producer)
        ):
            raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH)  # a client also aborts, and begins a new epoch
        else:
            raise KafkaError(is_gap, f"{self._client.name} got {is_gap.name} for {names}")

    async def _write_to_scratch(self, name: bytes) -> bool:
        """Sometimes write to the topic that is being recreated, without retries. Return False if a write failed."""
        output = Leader(SCRATCH, 0)
        if self._sequences[output] or kernel.random.random() < 0.7:
            return True
        if not self._uses_v2:
            added = await self._client.attempt(self._coordinator, transactions.ADD_PARTITIONS_TO_TXN, self._add(output))
            if not added or error_of(added):
                return bool(added)
        written = await self._client.attempt(output, PRODUCE, self._write(output, [name]))
        return bool(written) and not error_of(written)

    async def _commit_offset(self, number: int, position: int, name: bytes) -> None:
        member = self._member
        if not self._uses_v2:
            request = transactions.AddOffsetsToTxnRequest(**self._identity, group_id=member.group)
            await self._client.call(self._coordinator, transactions.ADD_OFFSETS_TO_TXN, request)
        offset = offsets.TxnOffsetCommitRequestPartition(
            partition_index=number, committed_offset=position, committed_metadata=name.decode()
        )
        request = offsets.TxnOffsetCommitRequest(
            **self._identity,
            group_id=member.group,
            generation_id=member.generation,
            member_id=member.member_id,
            group_instance_id=member.instance_id,
            topics=[offsets.TxnOffsetCommitRequestTopic(name=member.topic, partitions=[offset])],
        )
        await self._call(member.coordinator, offsets.TXN_OFFSET_COMMIT, request)

    @property
    def _identity(self) -> dict[str, object]:
        return {"transactional_id": self._client.name, **self._producer}

    def _add(self, output: Leader) -> transactions.AddPartitionsToTxnRequest:
        topic = transactions.AddPartitionsToTxnTopic(name=output.topic, partitions=[output.partition])
        return transactions.AddPartitionsToTxnRequest(**self._identity, topics=[topic])

    def _write(self, output: Leader, names: list[bytes]) -> object:
        batch = self._client.batch(
            names, is_transactional=True, base_sequence=self._sequences[output], **self._producer
        )
        self._sequences[output] += len(names)
        return self._client.produce_request({output: batch}, transactional_id=self._client.name)
