"""The prober's process: it performs the producer's I/O, reads records back, and reports to the supervisor.

The supervisor sends each request as one JSON line:

    {"do": "watch", "fault": "f1", "since_ns": ..., "crash": ...}
        A fault begins. Write at once, and at a higher rate until the fault's check is complete. `crash` is a `Crash`
        or null.
    {"do": "check", "since_ns": ..., "within_ms": ..., "about": {...}}
        Read all records back, and report the waits and losses since `since_ns`; if that is null, the waits from now
        on and all losses. The reply is a `records_checked` event that includes the fields in `about`. It is sent
        once all due writes are acknowledged and readable, or after `within_ms`. If a check about a `fault` times
        out, a second event follows when it is complete.
    {"do": "grow", "partitions": ...}
        Add partitions to the topic, because brokers were added.
    {"do": "learn", "broker": ..., "address": [host, port]}
        Use this address for a broker from now on.
    {"do": "acks", "since_ns": ..., "number": ...}
        Reply with `{"number": ..., "acks": [...]}`; see `ScheduledProducer.acks`.
    {"do": "probe", "number": ...}
        Write to every partition. Reply with `{"number": ..., "acks": []}` once each of these writes has been
        acknowledged, or reported as stalled.
    {"do": "readers", "number": ..., "action": ..., "arguments": {...}}
        Reply with `{"number": ..., "readers": {...}}`; see `Prober.readers`.

The prober sends its events on the same socket. It exits when the supervisor does.
"""

import json
import math
import os
import socket
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, TypedDict

import trio

from brokerdemo.broker.identity import login_with
from brokerdemo.cluster.prober.history import CheckResult, Reading
from brokerdemo.cluster.prober.producer import Crash, Schedule, ScheduledProducer
from brokerdemo.cluster.prober.readers import Readers, ReadersReply
from brokerdemo.common.events import JSON
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic
from brokerdemo.kafka.api.list_offsets import (
    EARLIEST,
    LIST_OFFSETS,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.client.connection import PLAIN_PORT, Connection, ConnectionEnded, Connections
from brokerdemo.kafka.client.event_loops import FETCH_BY_NAME, ProducerLoop
from brokerdemo.kafka.client.producer import Report
from brokerdemo.kafka.client.security_settings import Login
from brokerdemo.kafka.errors import ErrorCode, KafkaError
lazy from brokerdemo.common.event_types import ProberEvent, RecordsChecked

CLIENT_ID = "prober"
EVENTS_MAX = 10_000  # a supervisor that leaves this many events unread is hung
GROW_RETRY_S = 0.2
READ_WITHIN_S = 10.0
READ_OFFLINE_WITHIN_S = 0.5
"""The read timeout while some partition accepts no writes. A later pass reads that partition again."""
FETCH_BYTES_MAX = 1 << 20
BATCHES_PER_TURN = 50
"""A fetch can have 15,000 small batches. Checking them at once would delay our writes, and look like an outage."""
FETCH_WAIT_MS = 50
RETRY_S = 0.02
PROBE_EVERY_S = 0.1
RATE_INTERVAL_S = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ProberOptions:
    """The prober's options. `brokers` are bootstrap addresses, and `channel_fd` is the socket to the supervisor."""

    topic: str
    partitions: int
    brokers: list[tuple[str, int]]
    rate_per_s: float
    channel_fd: int
    login_file: str | None = None


class _About(TypedDict, total=False):
    """The fields that a `check` request asks to have copied into its `records_checked` event."""

    check: int
    fault: str


class _Waits(TypedDict):
    unavailable_ms: float
    longest_gap_ms: float
    waiting_ms: float | None


def run(options: ProberOptions) -> int:
    """Run the prober until the supervisor exits. This is safe to call in a forked child."""
    trio.run(_process, options)
    return 0


async def _process(options: ProberOptions) -> None:
    channel = trio.SocketStream(trio.socket.from_stdlib_socket(socket.socket(fileno=options.channel_fd)))
    unsent, to_send = trio.open_memory_channel[bytes](EVENTS_MAX)

    def send(message: JSON) -> None:
        unsent.send_nowait(json.dumps(message, separators=(",", ":")).encode() + b"\n")

    async with trio.open_nursery() as nursery:
        prober = Prober(options, nursery, send, login_with(options.login_file), reply=send)
        nursery.start_soon(prober.run)
        nursery.start_soon(_listen, channel, prober)
        async for line in to_send:
            await channel.send_all(line)


async def _listen(channel: trio.SocketStream, prober: Prober) -> None:
    buffer = b""
    while True:
        try:
            data = await channel.receive_some()
        except trio.BrokenResourceError:
            data = b""
        if not data:
            os._exit(0)  # the supervisor has exited, and there is nothing to clean up
        *lines, buffer = (buffer + data).split(b"\n")
        for line in lines:
            prober.ask(json.loads(line))


class Prober:
    """Runs the producer and serves the supervisor's requests. Events go to `send`, and other replies to `reply`."""

    def __init__(
        self,
        options: ProberOptions,
        nursery: trio.Nursery,
        send: Callable[[ProberEvent], object],
        login: Login = PLAIN_PORT,
        reply: Callable[[JSON], object] = lambda _reply: None,
    ) -> None:
        self._began_ns = now_ns = time.monotonic_ns()
        self._send = send
        self._reply = reply
        self._rate_per_s = options.rate_per_s
        self._nursery = nursery
        self._connections = Connections([(host, port) for host, port in options.brokers], CLIENT_ID, nursery, login)
        schedule = Schedule(options.rate_per_s, now_ns)
        self._producer = ScheduledProducer(options.topic, options.partitions, schedule, time.time_ns() - now_ns)
        self._sending = ProducerLoop(self._producer, self._connections, nursery, self._emit)
        self._readers: Readers | None = None
        self._reading = trio.Lock()
        self._passes = 0
        self._last = CheckResult()
        """The result of the latest read-back pass."""
        self._findings: list[tuple[int, CheckResult]] = []
        """The end time and the findings of each read-back pass that found a problem."""

    async def run(self) -> None:
        self._nursery.start_soon(self._report_rate)
        await self._sending.run()

    async def _probe(self, number: int) -> None:
        due_ns = time.monotonic_ns()
        self._producer.write_everywhere(due_ns)
        self._sending.recheck()
        while not self._producer.is_probed(due_ns):
            with trio.move_on_after(PROBE_EVERY_S):
                await self._sending.until(partial(self._producer.is_probed, due_ns))
            for report in self._producer.stall_reports(time.monotonic_ns()):
                self._emit(report)
        self._reply({"number": number, "acks": []})

    async def _report_rate(self) -> None:
        """Emit `load_limited` periodically while writes are being skipped, and once more when that stops."""
        producer, was_behind = self._producer, False
        while True:
            began_ns, acked, skipped = time.monotonic_ns(), producer.acked, producer.skipped
            await trio.sleep(RATE_INTERVAL_S)
            now_ns, is_behind = time.monotonic_ns(), producer.skipped > skipped
            if is_behind or was_behind:
                reached_per_s = round((producer.acked - acked) * 1e9 / (now_ns - began_ns))
                self._send(
                    {
                        "event": "load_limited",
                        "t_ns": now_ns,
                        "source": CLIENT_ID,
                        "rate_per_s": self._rate_per_s,
                        "reached_per_s": reached_per_s,
                        "skipped": producer.skipped - skipped,
                    }
                )
            was_behind = is_behind

    def ask(self, request: dict[str, Any]) -> None:
        """Handle one request from the supervisor."""
        if request["do"] == "watch":
            crash = Crash(*request["crash"]) if request.get("crash") else None
            self._producer.watch(request["fault"], request["since_ns"], time.monotonic_ns(), crash)
            self._sending.recheck()
        elif request["do"] == "grow":
            self._nursery.start_soon(self._grow, request["partitions"])
        elif request["do"] == "learn":
            self._connections.learn_address(request["broker"], tuple(request["address"]))
        elif request["do"] == "acks":
            acks = self._producer.acks(request["since_ns"], time.monotonic_ns())
            self._reply({"number": request["number"], "acks": acks})
        elif request["do"] == "probe":
            self._nursery.start_soon(self._probe, request["number"])
        elif request["do"] == "readers":
            self._nursery.start_soon(self._answer_for_readers, request)
        elif request["do"] == "check":
            self._nursery.start_soon(self._check, request["since_ns"], request["within_ms"] / 1000, request["about"])

    async def _answer_for_readers(self, request: dict[str, Any]) -> None:
        reply = await self.readers(request["action"], request["arguments"])
        self._reply({"number": request["number"], "readers": reply})

    async def readers(self, action: str, arguments: Mapping[str, Any]) -> ReadersReply:
        """Replace the group of readers if `action` is `create`, or else call the method of that name in `Readers`."""
        try:
            if action == "create":
                await self.readers("stop", {})
                self._readers = Readers(self._producer, self._connections, self._nursery, **arguments)
                return {"group": self._readers.group}
            if self._readers is None:
                return {"problem": "the prober has none, or has lost them in a restart"}
            if action == "catch_up":  # a partition without a reader shows only if it has a record to read
                self._producer.write_everywhere(time.monotonic_ns())
                self._sending.recheck()
            return await self._readers.serve(action, arguments)
        except (KeyError, TypeError) as error:  # the control socket has not checked the arguments
            return {"problem": f"the request is invalid: {error!r}"}

    def _emit(self, report: Report) -> None:
        report.event["t_ns"], report.event["source"] = report.t_ns, CLIENT_ID
        self._send(report.event)

    async def _grow(self, partitions: int) -> None:
        """Add partitions to the prober's topic and write to them. Retry for as long as a fault prevents that."""
        while True:
            try:
                await AdminClient(self._connections).create_partitions(self._producer.topic, partitions)
                break
            except KafkaError as error:
                if error.code is ErrorCode.INVALID_PARTITIONS:
                    break  # an earlier attempt succeeded, and its response was lost
                if error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                    return
            await trio.sleep(GROW_RETRY_S)
        self._producer.grow(partitions)

    async def _check(self, since_ns: int | None, within_s: float, check_fields: _About) -> None:
        """Read back repeatedly until all writes are acknowledged and readable, then emit `records_checked`.

        If that takes longer than `within_s`, emit a partial result. Only a check about a fault then continues.
        """
        producer, deadline, reported = self._producer, trio.current_time() + within_s, False
        waits_since_ns = time.monotonic_ns() if since_ns is None else since_ns
        while True:
            # Write to every partition, because the acknowledgement reveals the current end of its log.
            due_ns = time.monotonic_ns()
            producer.write_everywhere(due_ns)
            self._sending.recheck()
            with trio.move_on_at(math.inf if reported else deadline):
                await self._sending.until(partial(producer.written, due_ns))
            written, waits = producer.written(due_ns), self._waits(waits_since_ns)
            if written:
                waits["waiting_ms"] = None
            await self._read_back(READ_WITHIN_S if written else READ_OFFLINE_WITHIN_S)
            whole = written and not self._last.unreadable
            late = trio.current_time() >= deadline
            if whole or (late and not reported):
                self._emit_checked(since_ns or 0, waits, check_fields)
                reported = True
            if whole or (reported and "fault" not in check_fields):
                producer.unwatch(check_fields.get("fault", ""))
                return

    def _waits(self, since_ns: int) -> _Waits:
        """Return the longest wait of a write since `since_ns`, and the age of the oldest pending write."""
        waiting_ns = self._producer.waiting_ns(since_ns, time.monotonic_ns())
        waited_ns = max(self._producer.waits.longest_ns(since_ns), waiting_ns)
        gap_ns = self._producer.longest_gap_ns(since_ns, time.monotonic_ns())
        return {
            "unavailable_ms": round(waited_ns / 1e6, 3),
            "longest_gap_ms": round(gap_ns / 1e6, 3),
            "waiting_ms": round(waiting_ns / 1e6, 3),
        }

    async def _read_back(self, within_s: float) -> None:
        """Wait for a read-back pass that starts after this call. Concurrent callers share one pass."""
        wanted = self._passes + 1
        async with self._reading:
            if self._passes >= wanted:
                return
            self._passes += 1
            async with trio.open_nursery() as nursery:
                own_connections = self._connections.another(nursery)
                self._last = await read_back(self._producer, own_connections, within_s)
                nursery.cancel_scope.cancel()
            if self._last.problems:
                findings = replace(self._last, acked=self._last.lost, unreadable=0)
                self._findings.append((time.monotonic_ns(), findings))

    def _emit_checked(self, since_ns: int, waits: _Waits, check_fields: _About) -> None:
        now_ns = time.monotonic_ns()
        total = CheckResult(acked=self._last.acked - self._last.lost, unreadable=self._last.unreadable)
        for found_ns, findings in self._findings:
            if found_ns >= since_ns:
                total.add(findings)
        fields: RecordsChecked = {
            "event": "records_checked",
            "t_ns": now_ns,
            "source": CLIENT_ID,
            "topic": self._producer.topic,
            "acked": total.acked,
            "lost": total.lost,
            "unreadable": total.unreadable,
            "duplicates": total.duplicates,
            "reordered": total.reordered,
            "changed": total.changed,
            "unavailable_ms": waits["unavailable_ms"],
            "longest_gap_ms": waits["longest_gap_ms"],
            "waiting_ms": waits["waiting_ms"],
            "end_offsets": [history.end_offset for history in self._producer.histories],
            "acks": self._producer.acks(since_ns or now_ns, now_ns),
            "prober_ns": self._began_ns,
        }
        if total.problems:
            fields["problems"] = total.problems
        self._send({**fields, **check_fields})


async def read_back(producer: ScheduledProducer, connections: Connections, within_s: float) -> CheckResult:
    """Read every partition up to its last acknowledged record, and compare it with the acknowledged writes.

    `connections` must not be shared with the producer, whose acknowledgements would queue behind the fetched data.
    Records that cannot be read within `within_s` count as unreadable.
    """
    result = CheckResult()

    async def read_partition(partition: int) -> None:
        reader = _PartitionReader(producer, partition, connections)
        with trio.move_on_after(within_s):
            await reader.run()
        result.add(reader.finish())

    async with trio.open_nursery() as nursery:
        for partition in range(len(producer.histories)):
            nursery.start_soon(read_partition, partition)
    return result


class _PartitionReader:
    """Fetches one partition of the prober's topic, and compares its batches with the acknowledged writes."""

    def __init__(self, producer: ScheduledProducer, partition: int, connections: Connections) -> None:
        self._producer = producer
        self._partition = partition
        self._connections = connections
        self._reading: Reading | None = None

    def finish(self) -> CheckResult:
        return (self._reading or Reading(self._producer.histories[self._partition], 0)).finish()

    async def run(self) -> None:
        while self._reading is None or not self._reading.complete:
            leader = self._producer.leader(self._partition)
            try:
                if leader is None:
                    raise ConnectionEnded
                connection = await self._connections.to_broker(leader.broker)
                if self._reading is None:
                    start = await self._log_start(connection)
                    self._reading = None if start is None else Reading(self._producer.histories[self._partition], start)
                    progressed = start is not None
                else:
                    progressed = await self._fetch(connection, self._reading)
            except ConnectionEnded, record_batch.CorruptBatchError:  # damaged records count as unreadable
                progressed = False
            if not progressed:
                await trio.sleep(RETRY_S)

    async def _log_start(self, connection: Connection) -> int | None:
        asked = ListOffsetsPartition(partition_index=self._partition, timestamp=EARLIEST)
        topics = [ListOffsetsTopic(name=self._producer.topic, partitions=[asked])]
        response = await connection.request(LIST_OFFSETS, ListOffsetsRequest(topics=topics))
        result = response.topics[0].partitions[0]
        return result.offset if result.error_code == ErrorCode.NONE else None

    async def _fetch(self, connection: Connection, reading: Reading) -> bool:
        asked = FetchPartition(
            partition=self._partition, fetch_offset=reading.next_offset, partition_max_bytes=FETCH_BYTES_MAX
        )
        request = FetchRequest(
            max_wait_ms=FETCH_WAIT_MS,
            min_bytes=1,
            max_bytes=FETCH_BYTES_MAX,
            topics=[FetchTopic(topic=self._producer.topic, partitions=[asked])],
        )
        response = await connection.request(FETCH, request, FETCH_BY_NAME)
        for partition in (partition for topic in response.responses for partition in topic.partitions):
            if partition.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                # Retention has deleted the offset, or the new leader's log is shorter: restart from the beginning.
                self._reading = None
                return False
            if partition.error_code != ErrorCode.NONE:
                return False
            data = partition.records
            if data is not None:
                assert isinstance(data, (bytes, bytearray, memoryview))
                for count, (header, batch) in enumerate(record_batch.batches(data), 1):
                    record_batch.check(header, batch)
                    reading.add(header)
                    if count % BATCHES_PER_TURN == 0:
                        await trio.lowlevel.checkpoint()
        return True
