"""Runs the prober for an external cluster, in the supervisor's own event loop."""

from collections.abc import Mapping
from itertools import count
from typing import Any

import trio

from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.external.commands import PATIENCE_MS
from brokerdemo.cluster.prober.main import Prober, ProberOptions
from brokerdemo.cluster.prober.producer import CHECK_WITHIN_MS
from brokerdemo.cluster.prober.readers import ReadersReply
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import BaseEvent, FaultInjected, FirstAck, ProcessExited, RecordsChecked, is_a
from brokerdemo.common.events import JSON
from brokerdemo.kafka.client.connection import Address
from brokerdemo.kafka.client.security_settings import Login
from brokerdemo.observe.model.cluster_model import Update

PROBE_WITHIN_S = 3.0


class Load:
    """The write load on an external cluster. `listen` must see every event."""

    def __init__(self, log: EventLog, login: Login, nursery: trio.Nursery) -> None:
        self._log = log
        self._login = login
        self._nursery = nursery
        self._prober: Prober | None = None
        self._running = trio.CancelScope()
        self._numbers = count()
        self._probes: dict[int, trio.Event] = {}

    @property
    def is_running(self) -> bool:
        return self._prober is not None

    async def start(self, topic: str, partitions: int, rate_per_s: int, brokers: list[Address]) -> None:
        """Start a prober, and wait for its first acknowledgement. Raise ClusterError if there is none."""
        options = ProberOptions(
            topic=topic, partitions=partitions, brokers=brokers, rate_per_s=rate_per_s, channel_fd=-1
        )
        since = self._log.last_seq
        await self._nursery.start(self._run, options)
        with trio.move_on_after(PATIENCE_MS / 1000):
            async for record in self._log.follow(since):
                if is_a(record.event, FirstAck):
                    return
        raise ClusterError(Code.TIMED_OUT, f"no write to {topic} was acknowledged for {PATIENCE_MS // 1000} s")

    async def _run(self, options: ProberOptions, *, task_status: trio.TaskStatus[None]) -> None:
        with trio.CancelScope() as self._running:
            async with trio.open_nursery() as nursery:
                self._prober = Prober(options, nursery, self._log.append, self._login, self._on_reply)
                task_status.started()
                await self._prober.run()

    def stop(self) -> None:
        """Stop the prober, if it runs, and tell the model that its pending writes no longer count."""
        if self._prober is not None:
            self._running.cancel()
            self._prober = None
            exited = ProcessExited(event="process_exited", process="prober", pid=0, certainty="proven")
            self._log.emit({**exited, "code": 0, "expected": True})

    def listen(self, event: BaseEvent, update: Update) -> None:
        """Have the prober watch each new fault, and read its records back after a recovery."""
        if self._prober is None:
            return
        if is_a(event, FaultInjected):
            self._prober.ask({"do": "watch", "fault": event["fault"], "since_ns": event["t_ns"]})
        for fault in update.to_check:
            about = {"fault": fault.id}
            self._prober.ask({"do": "check", "since_ns": fault.t0_ns, "within_ms": CHECK_WITHIN_MS, "about": about})

    async def check(self, since_ns: int | None, within_ms: float) -> RecordsChecked:
        """Make the prober read its records back, and return its `records_checked` event."""
        if self._prober is None:
            raise ClusterError(Code.CONFLICT, "the prober is not running", "the load is 0", "@scenario(load='200/s')")
        since, number = self._log.last_seq, next(self._numbers)
        self._prober.ask({"do": "check", "since_ns": since_ns, "within_ms": within_ms, "about": {"check": number}})
        async for record in self._log.follow(since):
            if is_a(record.event, RecordsChecked) and record.event.get("check") == number:
                return record.event
        raise AssertionError("the event log has no end")

    async def readers(self, action: str, arguments: Mapping[str, Any]) -> ReadersReply:
        """Pass a request on to `Prober.readers`."""
        if self._prober is None:
            return {"problem": "the prober is not running"}
        return await self._prober.readers(action, arguments)

    async def probe(self) -> bool:
        """Have the prober write to every partition and report any stall. Return False if it has not done so."""
        if self._prober is None:
            return False
        number = next(self._numbers)
        done = self._probes[number] = trio.Event()
        self._prober.ask({"do": "probe", "number": number})
        with trio.move_on_after(PROBE_WITHIN_S):
            await done.wait()
        return done.is_set()

    def _on_reply(self, reply: JSON) -> None:
        self._probes.pop(reply["number"]).set()
