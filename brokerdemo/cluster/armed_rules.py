"""Arms request faults, and performs the supervisor's part each time that one is triggered.

`status` lists a rule (`r1`) until it has been triggered the requested number of times, or is healed. Each time that it
triggers, a separate fault (`f7`) with a timeline is recorded: either a kill of the broker, or a fault of the kind
`request` that is healed immediately.
"""

import os
import signal
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import trio

from brokerdemo.broker.serving.request_tally import Tally
from brokerdemo.cluster.background import Background
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.fault_injection import FaultInjector
from brokerdemo.cluster.processes.broker_processes import LocalBroker
from brokerdemo.cluster.processes.fault_table import CLIENTS, EVERY_PROCESS, FaultTable
from brokerdemo.cluster.processes.host import start_time
from brokerdemo.cluster.replies import ActiveFault
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import FaultCause, RequestFaultStruck
from brokerdemo.common.suggestions import suggest
from brokerdemo.faults.kinds import Kill, RequestFault
from brokerdemo.kafka.request_faults import HOLDS, Action, Rule
from brokerdemo.observe.fault_report import FaultReport

RULES_KEPT_MAX = 100
"""How many disarmed rules are remembered, together with their tally files."""
ACKNOWLEDGEMENT_READ_S = 0.1
"""The delay before a stopped leader is killed, so that the client reads its acknowledgement before the reset."""
_SIGNALS: dict[Action, tuple[int | None, int | None]] = {
    Action.KILL_CLIENT: (None, signal.SIGKILL),
    Action.STOP_CLIENT: (signal.SIGTERM, None),
    Action.PAUSE_CLIENT: (signal.SIGSTOP, signal.SIGCONT),
}
"""The signals that a client gets at the start and at the end of the fault's duration."""


@dataclass(slots=True)
class _ArmedRule:
    name: str
    rule: Rule
    tally: Tally
    pid: int | None
    """The client process that the fault signals. If it is None, the caller that armed the rule must do that."""
    pid_start_time: int | None
    times_triggered: int = 0
    faults: list[FaultReport] = field(default_factory=list)
    """One fault report for each time that the rule was triggered and the supervisor has finished its part."""


class RequestFaults:
    """The request faults of one cluster. Their tally files are stored in `directory`."""

    def __init__(
        self,
        directory: Path,
        log: EventLog,
        table: FaultTable,
        injector: FaultInjector,
        nursery: Background,
    ) -> None:
        self._directory = directory
        self._log = log
        self._table = table
        self._injector = injector
        self._nursery = nursery
        self._number = 0
        self._armed: dict[str, _ArmedRule] = {}
        self._known: dict[str, _ArmedRule] = {}
        """Armed and disarmed rules, because a broker's event may arrive after its rule was healed."""
        self._disarmed: deque[str] = deque()

    def __contains__(self, name: str) -> bool:
        return name in self._known

    async def arm(self, rule: Rule, pid: int | None) -> ActiveFault:
        """Arm a rule, wait until every running broker has received it, and return its description."""
        self._number += 1
        name = f"r{self._number}"
        tally = Tally(self._directory / f"{name}.ndjson")
        try:
            tally.arm()
            if rule.point.action in HOLDS:
                tally.hold()
        except OSError as error:
            what = f"the fault cannot be armed: {self._directory} is not writable"
            raise ClusterError(Code.ENVIRONMENT, what, str(error), "brokerdemo doctor") from None
        armed = _ArmedRule(name, rule, tally, pid, None if pid is None else start_time(pid))
        self._armed[name] = self._known[name] = armed
        self._log.emit({"event": "request_fault_armed", "rule": name, "at": str(rule)})
        await self._announce()
        return {**_describe(armed), "tally": os.fspath(tally.path)}

    async def heal(self, names: list[str] | None = None) -> list[str]:
        """Disarm these rules, or all, and return the names of those that were still armed."""
        disarmed = [name for name in self._armed if names is None or name in names]
        for name in disarmed:
            self._disarm(name)
        if disarmed:
            await self._announce()
        return disarmed

    async def completed_faults(self, name: str, at_least: int) -> list[FaultReport]:
        """Wait until a rule has been triggered `at_least` times, including any kills, and return the fault reports."""
        armed = self._known.get(name)
        if armed is None:
            raise ClusterError(Code.NOT_FOUND, f"no request fault {name!r}", "", suggest("status"))
        while len(armed.faults) < at_least:
            await self._log.wait_change()
        return armed.faults

    def present_json(self) -> list[ActiveFault]:
        """Return the armed rules in the format of the field `faults` of `status`."""
        return [_describe(armed) for armed in self._armed.values()]

    def _disarm(self, name: str) -> None:
        armed = self._armed.pop(name)
        armed.tally.disarm()
        self._log.emit(
            {"event": "request_fault_disarmed", "rule": name, "at": str(armed.rule), "strikes": armed.times_triggered}
        )
        self._disarmed.append(name)
        if len(self._disarmed) > RULES_KEPT_MAX:
            self._known.pop(self._disarmed.popleft()).tally.path.unlink(missing_ok=True)

    async def _announce(self) -> None:
        rows = [
            {
                "rule": name,
                "at": str(armed.rule.point),
                "group": armed.rule.group,
                "client": armed.rule.client,
                "times": armed.rule.times,
                "tally": os.fspath(armed.tally.path),
            }
            for name, armed in self._armed.items()
        ]
        await self._table.announce("requests", {EVERY_PROCESS: rows})

    @property
    def may_kill_broker(self) -> bool:
        """True while a rule can make a broker stop itself with SIGSTOP, or such a broker has yet to be killed."""
        killing = (armed for armed in self._known.values() if armed.rule.point.kills_broker)
        return any(armed.name in self._armed or len(armed.faults) < armed.times_triggered for armed in killing)

    def on_triggered(self, event: RequestFaultStruck) -> None:
        """Start the supervisor's part of a request fault when a broker reports it.

        This is a listener of the event log.
        """
        if armed := self._known.get(event["rule"]):
            armed.times_triggered += 1
            point = armed.rule.point
            if point.error and point.ms:
                self._nursery.start_soon(self._heal_later, armed.name, point.ms)
            elif armed.times_triggered >= armed.rule.times and armed.name in self._armed and not armed.tally.holds:
                self._disarm(armed.name)
                self._nursery.start_soon(self._announce)
            self._nursery.start_soon(self._complete, armed, event)

    async def _heal_later(self, name: str, ms: int) -> None:
        await trio.sleep(ms / 1000)
        await self.heal([name])

    async def _signal_client(self, armed: _ArmedRule, pid: int) -> None:
        """Send the client the signals before and after the fault's duration, and then release its request."""
        point = armed.rule.point
        before, after = _SIGNALS[point.action]
        _signal(pid, armed.pid_start_time, before)
        try:
            await trio.sleep(point.duration_ms / 1000)
        finally:
            _signal(pid, armed.pid_start_time, after)
        if point.action in HOLDS:
            await self.heal([armed.name])

    async def _complete(self, armed: _ArmedRule, event: RequestFaultStruck) -> None:
        point, broker = armed.rule.point, event["broker"]
        if point.action is Action.KILL_LEADER_AHEAD:
            await trio.sleep(ACKNOWLEDGEMENT_READ_S)
        elif point.action in _SIGNALS and armed.pid is not None:
            await self._signal_client(armed, armed.pid)
        sentence = f"{point.request} of client {event['client_id'] or '(no id)'}: {point.effect}"
        fields: dict[int | str, FaultCause] = {broker: {"rule": armed.name, "at": str(point), "strike": sentence}}
        kind, signum = (Kill, signal.SIGKILL) if point.kills_broker else (RequestFault, None)
        if point.outage_ms and isinstance(process := self._injector.process(broker), LocalBroker):
            process.delay_failover(point.outage_ms)
        # With `t0_ns` the injector accepts a dead broker. Another command may have killed it in the meantime.
        (fault,) = self._injector.inject([broker], kind, signum, t0_ns=event["t_ns"], fields=fields)
        armed.faults.append({**self._log.model.report(fault), "seq": fault.injected["seq"] - 1})


def _describe(armed: _ArmedRule) -> ActiveFault:
    sentence = f"{armed.rule} is armed: {armed.rule.point.effect}"
    return {
        "fault": armed.name,
        "kind": RequestFault.kind,
        "target": CLIENTS,
        "at": str(armed.rule.point),
        "strike": sentence,
    }


def _signal(pid: int, started: int | None, number: int | None) -> None:
    """Send a signal to a client, or to its whole process group if it leads one, unless its pid was reused."""
    with suppress(ProcessLookupError, PermissionError):
        if number is not None and start_time(pid) == started:
            (os.killpg if os.getpgid(pid) == pid else os.kill)(pid, number)
