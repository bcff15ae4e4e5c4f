"""Runs the prober process, which writes to the cluster continuously and reads its records back after each fault.

The prober is restarted whenever it exits. A new process does not check the records of earlier ones.
"""

import json
import math
import signal
import socket
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import trio

from brokerdemo.cluster.background import Background
from brokerdemo.cluster.prober.producer import CHECK_WITHIN_MS, WATCHING_PER_S, Crash
from brokerdemo.cluster.prober.readers import ReadersReply
from brokerdemo.cluster.processes.broker_processes import LocalBroker, LocalBrokers
from brokerdemo.cluster.processes.child import Child, Process, read_lines
from brokerdemo.cluster.processes.host import log_tail
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import Ack, ProcessExited, RecordsChecked, is_a
from brokerdemo.common.internal_topics import PROBER_TOPIC
from brokerdemo.common.listeners import PLAINTEXT

TOPIC = PROBER_TOPIC
AFTER_FAULT_WITHIN_MS = 1_000
"""The timeout of the check after a fault. It is short, because `kill` must not wait for offline partitions."""
RESTART_AFTER_S = 0.2
ACKS_WITHIN_S = 1.0
PROBE_WITHIN_S = 3.0


class ProberProcess(Process):
    """The supervisor's handle for the prober: it starts the process, sends it requests and forwards its events."""

    def __init__(self, brokers: LocalBrokers, log_file: Path) -> None:
        super().__init__("prober")
        self.rate_per_s = 0.0
        self.reached_per_s: float | None = None
        """The rate of acknowledged writes while the prober cannot keep up with `rate_per_s`, else None."""
        self.partitions = 0
        self.changing = trio.Lock()
        """Held while the prober's write rate is being changed."""
        self.topic = TOPIC
        self._brokers = brokers
        self._log_file = log_file
        self._socket: socket.socket | None = None
        self._has_readers = False
        self._checks = 0
        self._asked = 0
        self._answers: dict[int, Any] = {}
        """The prober's replies to `acks`, `probe` and `readers`, by request number; None while a reply is pending."""
        self._answered = trio.lowlevel.ParkingLot()

    @property
    def watching_per_s(self) -> float:
        """The prober's write rate during a fault; 0 if the prober is not running."""
        if not self.alive:
            return 0
        wanted_per_s = self.rate_per_s if self._has_readers else max(self.rate_per_s, WATCHING_PER_S)
        return wanted_per_s if self.reached_per_s is None else self.reached_per_s

    async def start(self, topic: str, partitions: int, rate_per_s: float, nursery: Background) -> None:
        """Start the prober, replacing a running one. Raise ClusterError if the cluster is stopping or cannot fork."""
        await self.stop()
        self._brokers.check_not_stopping()
        self.rate_per_s, self.topic, self.partitions = rate_per_s, topic, partitions
        await self._fork(nursery)

    async def _fork(self, nursery: Background) -> None:
        addresses = [b.start_settings.advertised()[PLAINTEXT] for b in self._brokers.by_id.values()]
        options = {"topic": self.topic, "partitions": self.partitions, "brokers": addresses}
        options |= {"rate_per_s": self.rate_per_s, "login_file": self._brokers.login_file}
        self.reached_per_s, self._has_readers = None, False
        child, channel = await self._brokers.forks.fork_with_socket("prober", "prober", options, self._log_file)
        self.child, self._socket = child, channel
        self._brokers.log.emit({"event": "process_started", "process": "prober", "pid": child.pid})
        if self._brokers.stopping:
            child.send(signal.SIGKILL)
        nursery.start_soon(self._run, child, trio.SocketStream(trio.socket.from_stdlib_socket(channel)), nursery)

    async def stop(self) -> None:
        """Kill the prober. It has no state to save."""
        self.rate_per_s = 0.0
        if self.child is not None:
            await self.child.stop(grace_s=0)

    # --- requests

    def watch(self, fault: str, since_ns: int, *, killed_broker: int | None = None) -> None:
        """Make the prober write now and at a higher rate, to measure a fault from its start."""
        crash = None
        if killed_broker is not None:
            states = self._brokers.log.model.state.partitions.items()
            held = [key for key, partition in states if killed_broker in partition.replicas]
            crash = Crash(killed_broker, [key.partition for key in held if key.topic == self.topic], len(held))
        self._ask({"do": "watch", "fault": fault, "since_ns": since_ns, "crash": crash})

    def learn_address(self, broker: LocalBroker) -> None:
        """Tell the prober a broker's new address. If all brokers move at once, it has nobody left to ask."""
        self._ask({"do": "learn", "broker": broker.broker_id, "address": broker.start_settings.advertised()[PLAINTEXT]})

    def serve_brokers(self, brokers: int) -> None:
        """Grow the prober's own topic to one partition per broker, so that every broker can lead one."""
        if self.topic == TOPIC and brokers > self.partitions > 0:
            self.partitions = brokers
            self._ask({"do": "grow", "partitions": brokers})

    def read_back(self, since_ns: int | None, within_ms: float = AFTER_FAULT_WITHIN_MS, **fields: Any) -> int:
        """Ask the prober to read its records back, and return the number of this check.

        The prober replies with a `records_checked` event that carries this number and `fields`. It covers the waits and
        losses since `since_ns`. With None, it covers the waits from now on and all losses.
        """
        self._checks += 1
        fields["check"] = self._checks
        self._ask({"do": "check", "since_ns": since_ns, "within_ms": within_ms, "about": fields})
        return self._checks

    async def check(self, since_ns: int | None = None, within_ms: float = CHECK_WITHIN_MS) -> RecordsChecked:
        """Call `read_back` and wait for its event. Raise ClusterError (CONFLICT) if the prober is not running."""
        since = self._brokers.log.last_seq
        if self.alive:
            number = self.read_back(since_ns, within_ms)
            async for record in self._brokers.log.follow(since):
                event = record.event
                if is_a(event, RecordsChecked) and event["check"] == number:
                    return event
                if is_a(event, ProcessExited) and event["process"] == "prober":
                    break
        raise ClusterError(
            Code.CONFLICT, "the prober is not running", "the load is 0", "start the cluster with --load 20/s"
        )

    async def acks(self, since_ns: int) -> list[list[Ack]]:
        """Return each partition's batches acknowledged since `since_ns`; empty if there is no reply within a second."""
        reply = await self._call({"do": "acks", "since_ns": since_ns}, ACKS_WITHIN_S)
        return reply["acks"] if reply else []

    async def probe(self) -> bool:
        """Have the prober write to every partition and report any stall. Return False if it has not done so."""
        return await self._call({"do": "probe"}, PROBE_WITHIN_S) is not None

    async def readers(self, action: str, arguments: Mapping[str, Any]) -> ReadersReply:
        """Pass a request on to `Prober.readers`."""
        self._has_readers = action != "stop"
        reply = await self._call({"do": "readers", "action": action, "arguments": arguments}, math.inf)
        return reply["readers"] if reply else {"problem": "the prober is not running"}

    async def _call(self, request: dict[str, Any], within_s: float) -> Any:
        self._asked += 1
        number = self._asked
        self._answers[number] = None
        self._ask({**request, "number": number})
        try:
            with trio.move_on_after(within_s):
                while self._answers[number] is None and self.alive:
                    await self._answered.park()
        finally:
            reply = self._answers.pop(number)
        return reply

    def _ask(self, request: dict[str, Any]) -> None:
        if self._socket is not None and self.alive:
            with suppress(OSError):  # the prober has just exited, or hangs
                self._socket.send(json.dumps(request).encode() + b"\n")

    # --- monitoring the process

    async def _run(self, child: Child, stream: trio.SocketStream, nursery: Background) -> None:
        await read_lines(stream, partial(self._brokers.log.backlog.receive, nursery.start_soon, self._handle_line))
        await child.wait_ended()
        self._answered.unpark_all()
        exited = child.exit_event("prober")
        if not child.expected_end:
            exited["reason"] = log_tail(self._log_file)
        self._brokers.log.emit(exited)
        if not child.expected_end and not self._brokers.stopping:
            await trio.sleep(RESTART_AFTER_S)  # avoid a busy loop if the prober cannot start
            if self.child is child and not self._brokers.stopping:
                await self._fork(nursery)

    def _handle_line(self, line: bytes) -> None:
        message = json.loads(line)
        if message.get("event") == "load_limited":
            self.reached_per_s = message["reached_per_s"] if message["skipped"] else None
        if "event" in message:
            self._brokers.log.append(message)
        elif message["number"] in self._answers:
            self._answers[message["number"]] = message
            self._answered.unpark_all()
