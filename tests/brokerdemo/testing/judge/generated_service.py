"""Runs a random service under random faults, and keeps the truth about each of its inputs.

The truth does not come from the times of the requests, as the judge's does. After every request, it asks what a crash
at that moment would lose.
"""

from collections import defaultdict
from random import Random
from typing import NamedTuple

from brokerdemo.broker.serving import request_log
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.record_batch import Record
from brokerdemo.testing.judge.fates import Kind
from brokerdemo.testing.judge.records import OWN_CLIENT_ID, Log
from tests.brokerdemo.testing.judge.clients import NOT_LEADER, Clients

FIRST_NUMBER, ORDERS, BASELINE_ORDERS, LINES = 100_001, 12, 4, 2
INVOICES = TopicPartition("invoices", 0)
BUGS = ("commits first", "ignores errors", "acks=1", "too high", "too low")


class Shape(NamedTuple):
    relays: tuple[str, ...] = ()
    """The topics through which every second order goes before its invoice is written."""
    is_filter: bool = False
    has_transactions: bool = False
    has_anonymous_outputs: bool = False
    has_opaque_relays: bool = False
    bug: str = ""

    @classmethod
    def random(cls, random):
        relays = ("retry-1", "retry-2")[: random.randrange(3)]
        is_anonymous = random.random() < 0.15
        return cls(
            relays=relays,
            is_filter=not is_anonymous and random.random() < 0.3,
            has_transactions=random.random() < 0.3,
            has_anonymous_outputs=is_anonymous,
            has_opaque_relays=bool(relays) and random.random() < 0.15,
            bug=random.choice(BUGS) if random.random() < 0.6 else "",
        )

    def drops(self, order):
        return self.is_filter and order % 3 == 1

    def invoice(self, order, error=0):
        if self.has_anonymous_outputs:
            return b"paid"
        return b'{"order": %d, "cents": %d}' % (FIRST_NUMBER + order, 1000 + 500 * (order % LINES) + error)


class Write(NamedTuple):
    partition: TopicPartition
    order: int


class GeneratedService(Clients):
    """Bills `ORDERS` orders from two partitions. The first few meet neither a fault nor a bug."""

    def __init__(self, seed):
        super().__init__()
        self.random = Random(seed)
        self.shape = Shape.random(self.random)
        self.partitions = [TopicPartition("orders", 0), TopicPartition("orders", 1)]
        self.partitions += [TopicPartition(topic, 0) for topic in self.shape.relays]
        self.batches = {partition: [] for partition in (*self.partitions, INVOICES)}
        self.readable = defaultdict(dict)
        """For each partition, the order of each record that a consumer gets, by its offset."""
        self.committed, self.process = defaultdict(int), 0
        self.unprotected, self.miscalculated, self.has_lost_write = set(), set(), False
        self.is_calm = True
        self.start()
        self.work(range(BASELINE_ORDERS))
        self.baseline_ns, self.is_calm = self.now_ns, False
        self.work(range(BASELINE_ORDERS, ORDERS))

    # --- the truth

    def invoices_of(self, order):
        return list(self.readable[INVOICES].values()).count(order)

    def would_read(self, order):
        """Return whether a new process would get an order, or a copy of it."""
        uncommitted = (self.readable[key].items() for key in self.partitions)
        return any(
            its_order == order and offset >= self.committed[key]
            for key, records in zip(self.partitions, uncommitted, strict=True)
            for offset, its_order in records
        )

    def note_unprotected(self):
        fed = {order for key in self.partitions[:2] for order in self.readable[key].values()}
        self.unprotected |= {order for order in fed if not self.invoices_of(order) and not self.would_read(order)}

    def true_fate(self, order, *, sees_contents):
        if self.shape.drops(order):
            return Kind.OMITTED
        if not self.invoices_of(order):
            return Kind.PENDING if self.would_read(order) else Kind.LOST
        if sees_contents and order in self.miscalculated:
            return Kind.WRONG
        if order in self.unprotected:
            return Kind.AT_RISK
        return Kind.REPEATED if self.invoices_of(order) > 1 else Kind.ANSWERED

    # --- the service

    def happens(self, chance):
        return not self.is_calm and self.random.random() < chance

    def start(self):
        self.process += 1
        self.positions, self.deferred, self.sequences = dict(self.committed), [], defaultdict(int)
        self.step("join", member=f"m{self.process}")
        offsets = ({"group": "billing", **key._asdict(), "offset": self.committed[key]} for key in self.partitions)
        self.ask("OffsetFetch", positions=list(offsets))

    def work(self, orders):
        for order in orders:
            key = self.partitions[order % 2]
            offset = self.send(key, b"%d" % (FIRST_NUMBER + order), client_id=OWN_CLIENT_ID)
            self.readable[key][offset] = order
        while unread := [key for key in self.partitions if self.unread(key)]:
            if self.happens(0.03):
                return  # it is stopped before it has finished
            self.handle(self.random.choice(unread))
            if self.deferred and (len(unread) == 1 or self.happens(0.5)):
                self.write_all([self.deferred.pop() for _ in self.deferred[:]], commits=None)

    def unread(self, key):
        return [(offset, order) for offset, order in self.readable[key].items() if offset >= self.positions.get(key, 0)]

    def handle(self, key):
        """Read a batch, write what follows from it, and commit it."""
        batch = self.unread(key)[: self.random.randint(1, 3)]
        begin, end = self.positions.get(key, 0), batch[-1][0] + 1
        fetched = {**key._asdict(), "error": 0, "offset": begin, "next_offset": end}
        self.ask("Fetch", connection=f"consumer {self.process}", fetched=[fetched])
        self.positions[key] = end
        writes = [write for _, order in batch if (write := self.next_step(key, order))]
        if self.shape.bug == "commits first" and self.happens(0.4):
            self.deferred += writes
            writes = []
        self.write_all(writes, commits=(key, end))

    def next_step(self, key, order):
        route = [*(self.partitions[2:] if order % 4 < 2 else ()), INVOICES]
        target = route[route.index(key) + 1] if key in route else route[0]
        return None if target == INVOICES and self.shape.drops(order) else Write(target, order)

    def write_all(self, writes, commits):
        producer = {"producer": [7, self.process]} if self.shape.has_transactions else {}
        stored = []
        for write in writes:
            stored += self.produce(write)
            if not producer:
                self.show(stored)
        has_crashed = self.happens(0.12)
        if commits and not has_crashed:
            offsets = [{**commits[0]._asdict(), "error": 0, "offset": commits[1]}]
            self.ask("OffsetCommit", group="billing", member=f"m{self.process}", committed=offsets, **producer)
            self.committed[commits[0]] = commits[1]
        if producer:
            self.ask("EndTxn", commits=not has_crashed, **producer)
            for key in {write.partition for write in writes}:
                self.append(key, Record(b"", bytes([0, 0, 0, not has_crashed])), is_control=True, **self.header(key))
            self.show([] if has_crashed else stored)
        self.note_unprotected()
        if has_crashed:
            self.history.killed(self.now_ns)
            self.start()

    def show(self, stored):
        for write, offset, error in stored:
            self.readable[write.partition][offset] = write.order
            self.miscalculated |= {write.order} if error else set()

    def produce(self, write):
        """Write one record, which may meet a fault. Return it with its offset and its error, if it is stored."""
        shape, key, error = self.shape, write.partition, 0
        copy = b"state %d" % self.process if shape.has_opaque_relays else b"retry %d" % (FIRST_NUMBER + write.order)
        value = shape.invoice(write.order) if key == INVOICES else copy
        if self.happens(0.2):
            if shape.bug == "acks=1" and not shape.has_transactions:
                self.send(key, value, acks=1, is_stored=False)
                self.has_lost_write = True
                return []
            self.send(key, value, error=NOT_LEADER, is_stored=False)
            if shape.bug == "ignores errors":
                return []
            if key == INVOICES and not shape.has_anonymous_outputs:
                error = {"too high": 49, "too low": -49}.get(shape.bug, 0)
                value = shape.invoice(write.order, error)
        return [(write, self.send(key, value, header=self.header(key)), error)]

    # --- requests and logs

    def header(self, key):
        if not self.shape.has_transactions:
            return {}
        self.sequences[key] += 1
        sequence = self.sequences[key]
        return {"producer_id": 7, "producer_epoch": self.process, "base_sequence": sequence, "is_transactional": True}

    def append(self, key, record, **header):
        self.batches[key].append(record_batch.build([record], base_offset=len(self.batches[key]), **header))
        return self.batches[key][-1]

    def send(self, key, value, *, acks=-1, error=0, is_stored=True, header=None, **how):
        record, offset = Record(value, None, self.now_ms), len(self.batches[key])
        batch = self.append(key, record, **header or {})
        if not is_stored:
            self.batches[key].pop()
        fields = request_log._batch(record_batch.read_header(batch), [record])
        self.ask("Produce", asked_ns=0, acks=acks, batches=[key._asdict() | fields], **how)
        self.ask("Produce", produced=[{**key._asdict(), "error": error, "offset": offset}], **how)
        return offset

    def read_logs(self):
        return {key: Log(key, [b"".join(batches)]) for key, batches in self.batches.items()}
