"""Counts and times the responses to each producer. The supervisor collects the results with each sample."""

import time
from collections import deque
from typing import Final, NamedTuple, Protocol
from weakref import WeakKeyDictionary, WeakSet

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.moments import STALL_NS
from brokerdemo.common.samples import Acked, Unanswered, Wait, Writes
from brokerdemo.common.topic_partition import PartitionKey, TopicPartition
from brokerdemo.kafka.api.produce import ACKS_ALL, ACKS_NONE
from brokerdemo.kafka.client_ids import is_internal_client
from brokerdemo.kafka.errors import ErrorCode

ENTRIES_MAX = 10_000
"""Nobody may ever collect the counts, so the oldest pair of client id and partition gives way to a new one."""
SLICES_MAX: Final = 4
"""The counts of each pair are kept in slices of a second, so that the supervisor can tell those from before a fault
from those after it. Beyond this number, the oldest slices are merged."""
UNCOUNTED_MAX: Final = 32
"""Exchanges are counted this many at a time, which is cheaper, and delays only one request."""
LATE_NS: Final = 100 * NS_PER_MS
"""A producer may have given up on a batch of this age. Finding that out costs a system call."""


class Connection(Protocol):
    is_open: bool

    @property
    def is_client_gone(self) -> bool: ...


class Batch(NamedTuple):
    """The size of a batch, and the timestamps that its producer has set: of its first and of its newest record."""

    records: int
    first_ms: int
    newest_ms: int


class Exchange:
    """A Produce request, from its arrival until its response has left the broker."""

    __slots__ = ("__weakref__", "acks", "arrived_ns", "batches", "client_id", "connection", "errors")

    def __init__(self, client_id: str, acks: int, connection: Connection, arrived_ns: int) -> None:
        self.client_id = client_id
        self.acks = acks
        self.connection = connection
        self.arrived_ns = arrived_ns
        self.batches: dict[PartitionKey, Batch] = {}
        self.errors: dict[PartitionKey, int] = {}
        """The error codes in the response. It acknowledges all other batches."""


class ProducerActivity:
    """The acknowledgements and errors that this broker has sent to users' producers since the last `collect`."""

    def __init__(self) -> None:
        self._writes: dict[tuple[str, PartitionKey], list[Writes]] = {}
        self._client_ids = WeakKeyDictionary[Connection, str]()
        self._unanswered = WeakSet[Exchange]()
        self._sent: deque[tuple[Exchange, int]] = deque()
        """The exchanges that have ended and are not counted yet, with the time of their end."""
        self._rejected_ns: dict[tuple[str, PartitionKey, int], int] = {}
        """When each rejected batch first arrived. The timestamp of its first record identifies its retries."""

    def begin(self, exchange: Exchange) -> None:
        """Note a request."""
        if len(self._sent) >= UNCOUNTED_MAX:
            self._count_sent()
        if not is_internal_client(exchange.client_id):
            self._unanswered.add(exchange)
            self._client_ids[exchange.connection] = exchange.client_id

    def end(self, exchange: Exchange) -> None:
        """Note that a response leaves the broker now. Any thread may call this.

        A response counts only if the producer still listens. Example: a paused broker resumes, and answers a request
        whose producer has long closed that connection and written the records to another leader.
        """
        late_ms = (time.time_ns() - LATE_NS) // NS_PER_MS
        is_late = exchange.acks != ACKS_NONE and any(batch.first_ms < late_ms for batch in exchange.batches.values())
        if not (is_late and exchange.connection.is_client_gone):
            self._sent.append((exchange, time.monotonic_ns()))

    def collect(self) -> list[Writes]:
        """Return the counts, and start new ones."""
        self._count_sent()
        writes, self._writes = self._writes, {}
        return [write for slices in writes.values() for write in slices]

    def unanswered(self) -> list[Unanswered]:
        """Return the oldest batch of each producer and partition whose response is late."""
        self._count_sent()
        now_ns = time.monotonic_ns()
        late = [exchange for exchange in self._unanswered if now_ns - exchange.arrived_ns > LATE_NS]
        connections = {exchange.connection for exchange in late}
        listening = {connection for connection in connections if not connection.is_client_gone}
        oldest = {
            (exchange.client_id, key): exchange
            for exchange in sorted(late, key=lambda exchange: -exchange.arrived_ns)
            if exchange.connection in listening
            for key in exchange.batches
        }
        return [
            {"client_id": client_id, "partition": str(TopicPartition(*key)), "wait": self._wait(exchange, key, now_ns)}
            for (client_id, key), exchange in oldest.items()
        ]

    def connected(self) -> list[str]:
        """Return the client ids of the open connections that have carried a write."""
        return list({client_id for connection, client_id in self._client_ids.items() if connection.is_open})

    def _count_sent(self) -> None:
        while self._sent:
            exchange, sent_ns = self._sent.popleft()
            if exchange not in self._unanswered:
                continue  # it is from an internal client
            self._unanswered.remove(exchange)
            for key in exchange.errors:
                self._count_error(exchange, key, sent_ns)
            for key in exchange.batches:
                if key not in exchange.errors:
                    self._count_ack(exchange, key, sent_ns)

    def _count_error(self, exchange: Exchange, key: PartitionKey, sent_ns: int) -> None:
        writes = self._slice(exchange, key, sent_ns)
        name = ErrorCode(exchange.errors[key]).name  # type: ignore[call-arg]
        writes["errors"][name] = writes["errors"].get(name, 0) + 1
        if (batch := exchange.batches.get(key)) is not None:
            self._rejected_ns.setdefault((exchange.client_id, key, batch.first_ms), exchange.arrived_ns)
            _add_rejected(writes, self._wait(exchange, key, sent_ns))
            if len(self._rejected_ns) > ENTRIES_MAX:
                del self._rejected_ns[next(iter(self._rejected_ns))]

    def _count_ack(self, exchange: Exchange, key: PartitionKey, sent_ns: int) -> None:
        writes, batch = self._slice(exchange, key, sent_ns), exchange.batches[key]
        wait = self._wait(exchange, key, sent_ns)
        self._rejected_ns.pop((exchange.client_id, key, batch.first_ms), None)
        age_ns = exchange.arrived_ns - wait["stamped_ns"] - (batch.newest_ms - batch.first_ms) * NS_PER_MS
        writes["records"] += batch.records
        acked = Acked(first_ns=sent_ns, last_ns=sent_ns, least_age_ns=age_ns, from_stamp=wait, from_arrival=wait)
        _add_acked(writes, acked)

    def _wait(self, exchange: Exchange, key: PartitionKey, until_ns: int) -> Wait:
        first_ms = exchange.batches[key].first_ms
        return {
            "stamped_ns": first_ms * NS_PER_MS - time.time_ns() + time.monotonic_ns(),
            "arrived_ns": self._rejected_ns.get((exchange.client_id, key, first_ms), exchange.arrived_ns),
            "until_ns": until_ns,
        }

    def _slice(self, exchange: Exchange, key: PartitionKey, sent_ns: int) -> Writes:
        """Note the time of a response, and return the counts to which it belongs."""
        slices = self._writes.setdefault((exchange.client_id, key), [])
        if not slices or slices[-1]["answered_ns"] // STALL_NS != sent_ns // STALL_NS:
            slices.append(
                {
                    "client_id": exchange.client_id,
                    "partition": str(TopicPartition(*key)),
                    "acks": "",
                    "answered_ns": 0,
                    "records": 0,
                    "errors": {},
                    "acked": None,
                    "rejected": None,
                }
            )
            if len(slices) > SLICES_MAX:
                _merge(slices[0], slices.pop(1))
            if len(self._writes) > ENTRIES_MAX:
                del self._writes[next(iter(self._writes))]
        writes = slices[-1]
        writes["acks"] = "all" if exchange.acks == ACKS_ALL else str(exchange.acks)
        writes["answered_ns"] = sent_ns
        return writes


def _merge(writes: Writes, later: Writes) -> None:
    writes["answered_ns"] = later["answered_ns"]
    writes["records"] += later["records"]
    for name, count in later["errors"].items():
        writes["errors"][name] = writes["errors"].get(name, 0) + count
    if later["acked"] is not None:
        _add_acked(writes, later["acked"])
    if later["rejected"] is not None:
        _add_rejected(writes, later["rejected"])


def _add_rejected(writes: Writes, later: Wait) -> None:
    waits = writes["rejected"] or later, later
    writes["rejected"] = max(waits, key=lambda wait: wait["until_ns"] - min(wait["stamped_ns"], wait["arrived_ns"]))


def _add_acked(writes: Writes, later: Acked) -> None:
    if (acked := writes["acked"]) is None:
        writes["acked"] = later
        return
    acked["last_ns"] = later["last_ns"]
    acked["least_age_ns"] = min(acked["least_age_ns"], later["least_age_ns"])
    old, new = acked["from_stamp"], later["from_stamp"]
    if new["until_ns"] - new["stamped_ns"] > old["until_ns"] - old["stamped_ns"]:
        acked["from_stamp"] = new
    old, new = acked["from_arrival"], later["from_arrival"]
    if new["until_ns"] - new["arrived_ns"] > old["until_ns"] - old["arrived_ns"]:
        acked["from_arrival"] = new
