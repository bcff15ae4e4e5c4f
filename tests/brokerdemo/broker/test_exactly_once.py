"""Each record is processed exactly once, while brokers pause at random moments and topics are recreated.

Group members read `in`, write to `out` and commit their offsets, all in transactions. Other clients commit offsets
without transactions.
"""

import itertools
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import trio

from brokerdemo.internal_topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.group_membership import (
    HEARTBEAT,
    JOIN_GROUP,
    SYNC_GROUP,
    HeartbeatRequest,
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    SyncGroupRequest,
    SyncGroupRequestAssignment,
)
from brokerdemo.kafka.api.group_offsets import (
    OFFSET_COMMIT,
    OFFSET_FETCH,
    TXN_OFFSET_COMMIT,
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from brokerdemo.kafka.api.produce import PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.api.transactions import (
    ADD_OFFSETS_TO_TXN,
    ADD_PARTITIONS_TO_TXN,
    END_TXN,
    INIT_PRODUCER_ID,
    AddOffsetsToTxnRequest,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
    EndTxnRequest,
    InitProducerIdRequest,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record, batches, build, read_marker, records
from tests.brokerdemo.histories import seeds

from .simulated_brokers import Brokers, Connection, Made, simulated

FAULTS_S = 20
END_WITHIN_S = 30
RETRY_S = 0.05
SESSION_MS = 700
TRANSACTION_MS = 5000
GROUP = "g"


class RejectedError(Exception):
    """A broker responded with an error code."""


def checked(code: int) -> None:
    if code:
        raise RejectedError(ErrorCode(code).name)


def committed(brokers: Brokers, topic: str, number: int) -> Iterator[Record]:
    """Yield the records of a partition that a read_committed consumer would get."""
    replica = brokers.leader(topic, number)
    if replica is None:
        return
    log = replica.log
    offset, end = 0, log.last_stable_offset(replica.partition.high_watermark)
    undecided: dict[int, list[Record]] = {}
    while (part := log.read(offset, 1 << 20, end)) is not None:
        for header, batch in batches(part.read_bytes()):
            offset = header.last_offset + 1
            if header.is_control:
                written = undecided.pop(header.producer_id, [])
                yield from written if read_marker(batch).committed else ()
            elif header.is_transactional:
                undecided.setdefault(header.producer_id, []).extend(records(batch))
            else:
                yield from records(batch)


@dataclass
class Client:
    """The base of the simulated clients. `sender` is the connection on which their requests stay in order."""

    brokers: Brokers
    name: str

    def __post_init__(self) -> None:
        self.sender = Connection()

    async def ask_group(self, api: Api[Any, Any], body: Any) -> Any:
        return await self.brokers.call(self.brokers.coordinator(OFFSETS_TOPIC, GROUP), api, body, sender=self.sender)

    async def positions(self, group: str, partitions: list[int]) -> dict[int, int]:
        topics = [OffsetFetchRequestTopic(name="in", partition_indexes=partitions)]
        asked = OffsetFetchRequestGroup(group_id=group, topics=topics)
        body = OffsetFetchRequest(groups=[asked], require_stable=True)
        node = self.brokers.coordinator(OFFSETS_TOPIC, group)
        (found,) = (await self.brokers.call(node, OFFSET_FETCH, body, sender=self.sender)).groups
        checked(found.error_code)
        for one in found.topics[0].partitions:
            checked(one.error_code)
        return {one.partition_index: max(0, one.committed_offset) for one in found.topics[0].partitions}


class Processor(Client):
    """A transactional group member. After any error it rejoins the group and gets a new producer epoch."""

    member_id = ""
    generation = -1
    producer = (-1, -1)

    async def run(self) -> None:
        while True:
            try:
                await self._take_part()
            except RejectedError as rejected:
                self.brokers.note(f"{self.name}: {rejected}")
                self.producer = (-1, -1)
            await trio.sleep(RETRY_S)

    async def _take_part(self) -> None:
        mine = await self._join()
        made = self.brokers.topics.get("in")
        if made is None:
            return
        positions = await self.positions(GROUP, [number for number in mine if number in made.leaders]) if mine else {}
        self.brokers.note(f"{self.name} has generation {self.generation} and begins at {positions}")
        while self.brokers.topics.get("in") is made:
            beat = HeartbeatRequest(group_id=GROUP, generation_id=self.generation, member_id=self.member_id)
            checked((await self.ask_group(HEARTBEAT, beat)).error_code)
            for number in positions:
                new = [one for one in committed(self.brokers, "in", number) if one.offset >= positions[number]][:3]
                if new:
                    await self._process(made.topic_id, made.epoch, number, new)
                    positions[number] = new[-1].offset + 1
            await trio.sleep(RETRY_S)

    async def _join(self) -> list[int]:
        """Join and sync the group, and return this member's partitions."""
        while True:
            body = JoinGroupRequest(
                group_id=GROUP,
                session_timeout_ms=SESSION_MS,
                rebalance_timeout_ms=SESSION_MS,
                member_id=self.member_id,
                protocol_type="consumer",
                protocols=[JoinGroupRequestProtocol(name="any", metadata=b"")],
            )
            joined = await self.ask_group(JOIN_GROUP, body)
            self.member_id = joined.member_id
            if joined.error_code == ErrorCode.UNKNOWN_MEMBER_ID:
                self.member_id = ""
            elif joined.error_code != ErrorCode.MEMBER_ID_REQUIRED:
                checked(joined.error_code)
                break
        self.generation = joined.generation_id
        members = [member.member_id for member in joined.members]
        self.brokers.random.shuffle(members)
        assignments = [SyncGroupRequestAssignment(member_id=m, assignment=bytes([n])) for n, m in enumerate(members)]
        synced = await self.ask_group(
            SYNC_GROUP,
            SyncGroupRequest(
                group_id=GROUP,
                generation_id=self.generation,
                member_id=self.member_id,
                protocol_type="consumer",
                protocol_name="any",
                assignments=assignments,
            ),
        )
        checked(synced.error_code)
        return [synced.assignment[0]]

    # --- one transaction

    async def _ask(self, api: Api[Any, Any], body: Any) -> Any:
        return await self.brokers.call(self.brokers.coordinator(TRANSACTIONS_TOPIC, self.name), api, body)

    async def _process(self, topic_id: bytes, epoch: int, number: int, new: list[Record]) -> None:
        if self.producer == (-1, -1):
            body = InitProducerIdRequest(
                transactional_id=self.name, transaction_timeout_ms=TRANSACTION_MS, producer_epoch=-1
            )
            given = await self._ask(INIT_PRODUCER_ID, body)
            checked(given.error_code)
            self.producer = given.producer_id, given.producer_epoch
            self._sequences = Counter[tuple[str, int]]()
        identity = {"transactional_id": self.name, "producer_id": self.producer[0], "producer_epoch": self.producer[1]}
        written = [("out", 0)]
        aside = self.brokers.topics.get("aside")
        if aside is not None and self.brokers.random.random() < 0.3:
            written.append(("aside", self.brokers.random.choice(list(aside.leaders))))
        topics = [AddPartitionsToTxnTopic(name=topic, partitions=[n]) for topic, n in written]
        added = await self._ask(ADD_PARTITIONS_TO_TXN, AddPartitionsToTxnRequest(**identity, topics=topics))
        for result in added.results_by_topic:
            checked(result.results_by_partition[0].partition_error_code)
        checked((await self._ask(ADD_OFFSETS_TO_TXN, AddOffsetsToTxnRequest(**identity, group_id=GROUP))).error_code)
        values = [b"%s %d %d" % (topic_id.hex()[:4].encode(), number, one.offset) for one in new]
        for where in written:
            await self._write(where, values)
        offset = TxnOffsetCommitRequestPartition(
            partition_index=number,
            committed_offset=new[-1].offset + 1,
            committed_leader_epoch=epoch,
            committed_metadata="",
        )
        sent = TxnOffsetCommitRequest(
            **identity,
            group_id=GROUP,
            generation_id=self.generation,
            member_id=self.member_id,
            topics=[TxnOffsetCommitRequestTopic(name="in", partitions=[offset])],
        )
        checked((await self.ask_group(TXN_OFFSET_COMMIT, sent)).topics[0].partitions[0].error_code)
        checked((await self._ask(END_TXN, EndTxnRequest(**identity, committed=True))).error_code)
        self.brokers.note(f"{self.name} has committed {number}: {new[0].offset} to {new[-1].offset}")

    async def _write(self, where: tuple[str, int], values: list[bytes]) -> None:
        made = self.brokers.topics.get(where[0])
        if made is None or where[1] not in made.leaders:
            return  # the partition has no leader, so the transaction ends without this record
        batch = build(
            [Record(value) for value in values],
            producer_id=self.producer[0],
            producer_epoch=self.producer[1],
            base_sequence=self._sequences[where],
            is_transactional=True,
        )
        self._sequences[where] += len(values)
        data = PartitionProduceData(index=where[1], records=memoryview(batch))
        topics = [TopicProduceData(name=where[0], partition_data=[data])]
        body = ProduceRequest(transactional_id=self.name, acks=-1, timeout_ms=30_000, topic_data=topics)
        response = await self.brokers.call(self.brokers.nodes[made.leaders[where[1]]], PRODUCE, body)
        if response is None:
            raise RejectedError("the connection ended")
        checked(response.responses[0].partition_responses[0].error_code)


class Committer(Client):
    """Commits increasing offsets outside any group, and checks that acknowledged ones last as long as the topic."""

    async def run(self) -> None:
        acknowledged: tuple[Made, int] | None = None
        for offset in itertools.count(1):
            await trio.sleep(self.brokers.random.uniform(0, 0.5))
            made = self.brokers.topics.get("in")
            if made is None:
                continue
            try:
                found = (await self.positions(self.name, [0]))[0]
                if acknowledged is not None and acknowledged[0] is made is self.brokers.topics.get("in"):
                    assert found == acknowledged[1], f"{self.name} has {found} in place of {acknowledged[1]}"
                one = OffsetCommitRequestPartition(partition_index=0, committed_offset=offset, committed_metadata="")
                body = OffsetCommitRequest(
                    group_id=self.name, topics=[OffsetCommitRequestTopic(name="in", partitions=[one])]
                )
                node = self.brokers.coordinator(OFFSETS_TOPIC, self.name)
                acknowledged = None
                answer = await self.brokers.call(node, OFFSET_COMMIT, body, sender=self.sender)
                checked(answer.topics[0].partitions[0].error_code)
                acknowledged = made, offset
            except RejectedError as rejected:
                self.brokers.note(f"{self.name}: {rejected}")


async def write_input(brokers: Brokers) -> None:
    """Produce records to `in`, and recreate that topic from time to time."""
    while True:
        for _ in range(brokers.random.randrange(5, 40)):
            await trio.sleep(brokers.random.uniform(0, 0.2))
            number = brokers.random.choice(list(brokers.topics["in"].leaders))
            if brokers.leader("in", number) is not None:
                topics = [
                    TopicProduceData(
                        name="in",
                        partition_data=[PartitionProduceData(index=number, records=memoryview(build([Record(b"x")])))],
                    )
                ]
                body = ProduceRequest(acks=1, timeout_ms=1000, topic_data=topics)
                await brokers.call(brokers.nodes[brokers.topics["in"].leaders[number]], PRODUCE, body)
        await make_again(brokers, "in")


async def make_again(brokers: Brokers, name: str) -> None:
    """Delete a topic and recreate it with a random number of partitions."""
    brokers.delete(name)
    with trio.CancelScope(shield=True):
        await trio.sleep(brokers.random.choice((0, 0.01, 1)))
    brokers.make(name, brokers.random.randrange(1, 4))


async def make_aside_again(brokers: Brokers) -> None:
    """Keep recreating `aside`, so that transactions lose partitions that they have already written to."""
    while True:
        await trio.sleep(brokers.random.uniform(0, 3))
        await make_again(brokers, "aside")


def processed(brokers: Brokers) -> Counter[bytes]:
    return Counter(record.value or b"" for record in committed(brokers, "out", 0))


def unprocessed(brokers: Brokers) -> set[bytes]:
    made = brokers.topics["in"]
    where = [(number, one.offset) for number in made.leaders for one in committed(brokers, "in", number)]
    return {b"%s %d %d" % (made.topic_id.hex()[:4].encode(), *one) for one in where} - processed(brokers).keys()


def open_transactions(brokers: Brokers) -> list[str]:
    """Return the partitions in which an open transaction blocks read_committed consumers."""
    logs = [replica for node in brokers.nodes.values() for replica in node.replicas.replicas.values()]
    return [
        f"{r.topic}-{r.number}" for r in logs if r.log.last_stable_offset(r.log.log_end_offset) < r.log.log_end_offset
    ]


async def history(seed: int, directory: Path) -> None:
    async with simulated(seed, directory) as brokers:
        brokers.make("out", 1)
        brokers.make("in", 3)
        brokers.make("aside", 3)
        try:
            async with trio.open_nursery() as clients:
                for client in (
                    *(Processor(brokers, f"p{n}") for n in range(3)),
                    *(Committer(brokers, f"c{n}") for n in range(2)),
                ):
                    clients.start_soon(client.run)
                async with trio.open_nursery() as faults:
                    for fault in (write_input, make_aside_again, Brokers.stop_brokers, Brokers.depose_coordinators):
                        faults.start_soon(fault, brokers)
                    await trio.sleep(FAULTS_S)
                    faults.cancel_scope.cancel()
                brokers.heal()
                for _ in range(END_WITHIN_S):
                    await trio.sleep(1 if unprocessed(brokers) else 0)
                assert unprocessed(brokers) == set()
                clients.cancel_scope.cancel()
            assert [value for value, times in processed(brokers).items() if times > 1] == []
            await trio.sleep(3 * TRANSACTION_MS / 1000)
            assert open_transactions(brokers) == []
        except BaseException:
            print(*brokers.log[-200:], sep="\n")
            raise


@pytest.mark.parametrize("seed", seeds(3))
async def test_each_record_is_processed_exactly_once(
    seed: int, tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    await history(seed, tmp_path)
