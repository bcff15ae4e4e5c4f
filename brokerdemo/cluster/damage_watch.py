"""Records damage that no command has caused as a fault, and notices damage that has gone without a repair."""

from collections.abc import Callable
from math import inf
from typing import Final

import trio

from brokerdemo.cluster.background import Background
from brokerdemo.cluster.coordination_client import CoordinationClient
from brokerdemo.cluster.fault_injection import FaultInjector
from brokerdemo.cluster.processes.broker_processes import LocalBrokers
from brokerdemo.common.event_types import DamagedLog, FaultCause, LogDamaged
from brokerdemo.common.events import partition_of
from brokerdemo.faults.base import FaultKind
from brokerdemo.faults.kinds import FoundDamage
from brokerdemo.observe.model.fault import Fault

POLL_S: Final = 1.0
GONE_AFTER_POLLS: Final = 3
"""Damage is gone if so many polls in a row have not found it. The broker's report may be on its way after one."""


class DamageWatch:
    """Follows the damage to the logs of this host's brokers."""

    def __init__(
        self, brokers: LocalBrokers, faults: FaultInjector, coordination: CoordinationClient, nursery: Background
    ) -> None:
        self._brokers, self._faults, self._coordination, self._nursery = brokers, faults, coordination, nursery
        self._model = brokers.log.model

    def on_damage_found(self, event: LogDamaged) -> None:
        """Record a fault, unless the damage belongs to a known one. This is a listener of the event log."""
        broker, name, incident = event["broker"], partition_of(event), self._model.incident
        if broker not in self._brokers.by_id or self._brokers.stopping:
            return
        if any(
            fault.target == broker and fault.injected["log"]["partition"] == name for fault in self._model.unrepaired()
        ):
            return
        # A bad disk is one fault, however many logs it damages. An index is rebuilt after a crash, too.
        found = (member for member in incident if isinstance(member, Fault) and isinstance(member.kind, FoundDamage))
        is_known = not event["offsets"] or any(fault.target == broker for fault in found)
        if incident and incident.recovered_ns == inf and is_known:
            return
        log = DamagedLog(partition=name, files=event["files"], offsets=event["offsets"])
        self.record(FoundDamage, broker, FaultCause(log=log), event["t_ns"], found=event)

    def record(
        self,
        kind: type[FaultKind],
        broker: int,
        cause: FaultCause,
        t0_ns: int,
        *,
        found: LogDamaged | None = None,
        is_on_disk: Callable[[], bool] = lambda: False,
    ) -> Fault:
        """Record damage that has happened. `is_on_disk` tells whether it is still there, before it is `found`."""
        earlier = [found] if found else []
        (fault,) = self._faults.inject([broker], kind, None, t0_ns=t0_ns, fields={broker: cause}, earlier=earlier)
        self._nursery.start_soon(self._notice_disappearance, fault, is_on_disk)
        return fault

    async def _notice_disappearance(self, fault: Fault, is_on_disk: Callable[[], bool]) -> None:
        """Emit `fault_unnoticed` if retention, a truncation, a lost disk or a backup has removed the damage."""
        repair, misses = fault.log_repair, 0
        while repair is not None and not repair.is_over and repair.last_report is None:
            if misses == GONE_AFTER_POLLS:
                self._brokers.log.emit({"event": "fault_unnoticed", "fault": fault.id})
                return
            await trio.sleep(POLL_S)
            is_there = is_on_disk()
            if not is_there and repair.detected_ns:
                state, is_fresh = await self._coordination.read_or_last_known()
                is_there = not is_fresh or (
                    repair.key in state.damaged and repair.broker in state.damaged[repair.key].damaged
                )
            misses = 0 if is_there else misses + 1
