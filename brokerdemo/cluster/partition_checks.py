"""Checks after a fault whether all partitions take writes and are in sync, and emits the result as an event.

From these `partitions_checked` events, `observe.moments` derives when clients could write again, and when all replicas
were in sync again. Checks run only from a fault until both have happened, so a healthy cluster has no overhead.

A check runs `DELAY_S` after each event that may change its result, so a shorter outage can go unnoticed. The delay does
not distort the reported times, because they are taken from the events that changed the state. For example,
`writable_ns` is the time of the `leader_started` event that ended the outage.
"""

import math
import time
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from brokerdemo.cluster import health, outages
from brokerdemo.cluster.cluster_state import StateFromEvents
from brokerdemo.cluster.coordination_client import CoordinationClient
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.fault_registry import FaultRegistry
from brokerdemo.cluster.replies import Status
from brokerdemo.observe.event_types import Event, PartitionsChecked
from brokerdemo.observe.events import partition_of

DELAY_S: Final = 0.05
"""The time from an event to the check. Most failovers are over by then, so the check does not slow them down."""
POLL_S: Final = 0.25
"""The interval of checks while changes may cause no event, such as those by the brokers of another host."""
TAKE_OVER_WITHIN_S: Final = 1.0

_OF_FAULTS: Final = {"fault_injected", "fault_healed", "fault_recovered"}
"""The events after which a check is reported even if its result has not changed."""
_ENABLING: Final = {"fault_healed", "broker_unfenced", "config_applied"}
"""The events that can end the outage of any partition. Unlike `leader_started`, they do not name a partition."""
_CHANGING: Final = _OF_FAULTS | _ENABLING | {
    "assignment_written", "broker_fenced", "broker_lost", "broker_registered", "broker_removed", "broker_stopping",
    "coordination_resumed", "coordination_suspended", "isr_changed", "leader_started", "process_exited",
    "process_started", "registration_ended", "replica_moves_scheduled", "topic_deleted",
}  # fmt: skip


class PartitionChecks:
    """Runs the checks of one cluster. `listen` must see every event."""

    def __init__(
        self, log: EventLog, faults: FaultRegistry, from_events: StateFromEvents, coordination: CoordinationClient
    ) -> None:
        self._log = log
        self._faults = faults
        self._from_events = from_events
        self._coordination = coordination
        self._read_status: Callable[[], Awaitable[Status]] | None = None
        self._lock = trio.Lock()
        self._changed = trio.Event()
        self._must_poll = False
        self._fault_seq = 0
        self._reported: PartitionsChecked | None = None
        self._unwritable: set[str] = set()
        self._led_again: set[str] = set()
        """The partitions whose leader has started since the last fault or loss of a broker."""
        self._writable_ns = self._replicated_ns = 0

    def listen(self, event: Event) -> None:
        if event["event"] not in _CHANGING:
            return
        self._changed.set()
        if event["event"] in _OF_FAULTS:
            self._fault_seq = event["seq"]
        if event["event"] in ("fault_injected", "broker_lost"):
            self._led_again.clear()
        # A later change of leader, for example at the end of a reassignment, is not what has ended the outage.
        enables = event["event"] in _ENABLING or event["event"] == "topic_deleted"
        if event["event"] == "leader_started":
            name = partition_of(event)
            enables = name in self._unwritable or name not in self._led_again
            self._led_again.add(name)
        elif event["event"] == "isr_changed":
            enables = partition_of(event) in self._unwritable
        if enables:
            self._writable_ns = max(self._writable_ns, event["t_ns"])
        if event["event"] in ("isr_changed", "assignment_written"):
            self._replicated_ns = max(self._replicated_ns, event["t_ns"])

    async def run(self, read_status: Callable[[], Awaitable[Status]]) -> None:
        """Check the partitions after each change, until cancelled."""
        self._read_status = read_status
        while True:
            with trio.move_on_after(POLL_S if self._must_poll else math.inf):
                await self._changed.wait()
            await trio.sleep(DELAY_S + self._coordination.reread_pause_s)
            if self._changed.is_set() or self._must_poll:  # a command may have checked meanwhile
                await self._check()

    async def check_now(self) -> None:
        """Bring the reports of all faults up to date. Wait briefly for leaders that are just taking over."""
        deadline = trio.current_time() + TAKE_OVER_WITHIN_S
        while await self._check() and trio.current_time() < deadline:
            with trio.move_on_at(deadline):
                await self._changed.wait()

    async def _check(self) -> bool:
        """Check the partitions, unless no fault needs a check.

        Return True if a partition only waits for its elected leader to start serving, so that another check is about to
        give a better result.
        """
        async with self._lock:
            if self._changed.is_set():
                self._changed = trio.Event()
            self._must_poll = False
            if self._read_status is None or not self._faults.needs_checks:
                return False
            status = await self._read_status()
            event = self._event_of(status)
            has_remote = not all(broker["local"] for broker in status["brokers"])
            self._must_poll = has_remote or status["coordination"]["state"] != "connected"
            last = self._reported
            if last is None or last["after_seq"] < self._fault_seq or _result_of(last) != _result_of(event):
                if has_remote:
                    event["replicated_ns"] = time.monotonic_ns()  # a remote leader changes its ISR without an event
                    if last is not None and any(outage["effect"] == "rejecting" for outage in last["outages"]):
                        event["writable_ns"] = event["replicated_ns"]
                self._reported = event
                self._unwritable = {name for outage in event["outages"] for name in outage["partitions"]}
                self._log.emit(event)
            return any(outage["until"] == outages.TAKING_OVER for outage in event["outages"])

    def _event_of(self, status: Status) -> PartitionsChecked:
        partitions = health.partitions_of([*status["topics"], *status["internal_topics"]])
        local = {broker["id"] for broker in status["brokers"] if broker["local"]}
        served = self._from_events.leader_epochs()
        taking_over = {
            name
            for name, partition in partitions.items()
            if partition["leader"] in local and served.get(name, -1) < partition["leader_epoch"]
        }
        found = outages.outages(status, partitions, taking_over)
        return {
            "event": "partitions_checked",
            "after_seq": status["last_seq"],
            "outages": found,
            "replicated": not found and outages.is_replicated(status, partitions.values()),
            "writable_ns": self._writable_ns,
            "replicated_ns": self._replicated_ns,
        }


def _result_of(event: PartitionsChecked) -> object:
    """Return what a check has found, without the times that change from one check to the next."""
    return event["replicated"], [{**outage, "in_ms": outage["in_ms"] is None} for outage in event["outages"]]
