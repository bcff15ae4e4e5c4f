"""Emits the `partitions_checked` events, at which the model decides the moments of a recovery.

A check reads the znodes, which corrects the model. If clients then seem able to write after a fault, it also has the
prober try that. Checks run only while they can change a fault's moments, so a healthy cluster has no overhead. Their
timing does not affect the reported times, which are those of the events that ended the outages.
"""

import math
import time
from typing import Final, Protocol

import trio

from brokerdemo.cluster.event_log import EventLog
from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.event_types import BaseEvent, PartitionsChecked
from brokerdemo.observe.model.cluster_model import Update
from brokerdemo.observe.model.entities import Process

DELAY_S: Final = 0.05
"""The time from an event to the check. Most failovers are over by then, so the check does not slow them down."""
POLL_S: Final = 0.25
"""The interval of checks while changes may cause no event, such as those by the brokers of another host."""
TAKE_OVER_WITHIN_S: Final = 1.0
QUIET_PAUSES, QUIET_WITHIN_PAUSES = 0.1, 3
"""As multiples of the pause between two reads: for how long nothing must change, and the longest wait for that."""

_OF_FAULTS: Final = {"fault_injected", "fault_healed", "fault_recovered", "log_repaired"}
"""The events after which a check is reported even if its result has not changed."""
_WITHOUT_CHANGES: Final = {"replica_moves_scheduled", "writes_stalled", "writes_resumed", "process_exited"}
"""The other events that can change the result of a check without changing the state."""


class StateReader(Protocol):
    """Corrects the model: from the znodes, or from the metadata of an external cluster."""

    @property
    def reread_pause_s(self) -> float: ...

    async def read_or_last_known(self) -> tuple[object, bool]: ...


class Probing(Protocol):
    """The prober, in its own process or in the supervisor's."""

    async def probe(self) -> bool: ...


class PartitionChecks:
    """Runs the checks of one cluster. `listen` must see every event."""

    def __init__(self, log: EventLog, reader: StateReader, prober: Probing) -> None:
        self._log = log
        self._model = log.model
        self._reader = reader
        self._prober = prober
        self._lock = trio.Lock()
        self._changed = trio.Event()
        self._changed_s = -math.inf
        self._fault_seq = 0
        self._reported: PartitionsChecked | None = None

    def listen(self, event: BaseEvent, update: Update) -> None:
        if event["event"] in _OF_FAULTS:
            self._fault_seq = event["seq"]
        if update.changes or event["event"] in _OF_FAULTS or event["event"] in _WITHOUT_CHANGES:
            self._changed.set()
            self._changed_s = trio.current_time()

    async def run(self) -> None:
        """Check the partitions after each change, and when a fault has had the time to act, until cancelled."""
        is_fresh = True
        while True:
            due_ns = self._model.next_decision_ns
            wait_s = math.inf if due_ns is None else max(0, due_ns - time.monotonic_ns()) / NS_PER_S
            has_remote = any(broker.process is Process.REMOTE for broker in self._model.state.brokers.values())
            must_poll = self._model.needs_checks and (has_remote or not is_fresh)
            with trio.move_on_after(min(wait_s, POLL_S) if must_poll else wait_s):
                await self._changed.wait()
            await self._wait_for_quiet()
            self._changed = trio.Event()
            is_fresh = await self._check() is not False

    async def _wait_for_quiet(self) -> None:
        """Delay a check. In a large cluster, where a read would slow a failover down, wait until the changes end."""
        pause_s, deadline = self._reader.reread_pause_s, trio.current_time() + TAKE_OVER_WITHIN_S
        await trio.sleep(DELAY_S + pause_s)
        with trio.move_on_after(QUIET_WITHIN_PAUSES * pause_s):
            while pause_s and self._changed.is_set():
                self._changed = trio.Event()
                await trio.sleep(QUIET_PAUSES * pause_s)
        with trio.move_on_at(deadline):
            await self._wait_while_failing_over()

    async def _wait_while_failing_over(self) -> None:
        """Wait for as long as there is an outage and changes keep coming. A read would take the brokers' CPU time."""
        quiet_s = DELAY_S + QUIET_PAUSES * self._reader.reread_pause_s
        while not self._model.outages.is_writable and trio.current_time() < self._changed_s + quiet_s:
            with trio.move_on_at(self._changed_s + quiet_s):
                await self._log.wait_change()

    async def check_now(self) -> bool | None:
        """Bring the reports of all faults up to date, and return the result of the last `_check`.

        Wait briefly for a failover that advances, and for leaders that are just taking over, also for those that a
        check reveals.
        """
        deadline = trio.current_time() + TAKE_OVER_WITHIN_S
        while True:
            with trio.move_on_at(deadline):
                await self._wait_while_failing_over()
                while self._model.outages.awaits_takeover:
                    await self._log.wait_change()
            is_fresh = await self._check()
            if not self._model.outages.awaits_takeover or trio.current_time() >= deadline:
                return is_fresh

    async def _check(self) -> bool | None:
        """Check the partitions. Return whether the znodes could be read, or None if no fault needs a check."""
        async with self._lock:
            model = self._model
            if not model.needs_checks:
                return None
            after_seq = self._log.last_seq
            _state, is_fresh = await self._reader.read_or_last_known()
            now_ns, due_ns = time.monotonic_ns(), model.next_decision_ns
            is_due = due_ns is not None and due_ns <= now_ns
            is_probed = False
            if is_due:
                is_probed = await self._prober.probe()
            event, last = model.check(now_ns, after_seq), self._reported
            if is_due or last is None or last["after_seq"] < self._fault_seq or _result_of(last) != _result_of(event):
                self._reported = event
                self._log.emit(event | {"probed": is_probed})
            return is_fresh


def _result_of(event: PartitionsChecked) -> object:
    """Return what a check has found, without the times that change from one check to the next."""
    return event["replicated"], [{**outage, "in_ms": outage["in_ms"] is None} for outage in event["outages"]]
