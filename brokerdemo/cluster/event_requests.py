"""The requests that read and extend a cluster's event log. Every supervisor serves them in the same way."""

import time
from collections.abc import Mapping, Sequence
from math import inf
from typing import Any, cast

import trio

from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.control_socket.verbs import Ms, Since
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.replies import AwaitReply, EmitReply, EventsReply
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import Event
from brokerdemo.common.events import matches
from brokerdemo.common.suggestions import suggest
from brokerdemo.observe.fault_report import FaultReport, IncidentReport, Row
from brokerdemo.observe.incident import incident_of
from brokerdemo.observe.model.stop import Stop


class EventRequests:
    """Implements `verbs.Events`."""

    log: EventLog
    request: Request

    async def events(self, *, follow: bool = False, since: Since = None, names: Sequence[str] = ()) -> EventsReply:
        # Without `since`, `follow` starts at the next event, and a plain request returns only the current `seq`.
        seq, last_seq = self._seq_of(since), self.log.last_seq
        follower, until_seq = self.log.follow(seq), inf if follow else last_seq
        while seq < until_seq:
            records = await follower.next_batch(until_seq)
            if wanted := [record for record in records if not names or record.event["event"] in names]:
                await self.request.send(b"".join(b'{"event":%b}\n' % record.line for record in wanted))
            seq = records[-1].event["seq"]
        return {"last_seq": last_seq, "first_seq": self.log.first_seq}

    async def await_(self, *, event: Mapping[str, Any], since: Since = None, within_ms: Ms = None) -> AwaitReply:
        timeout, seq = self.request.timeout(within_ms), self._seq_of(since)
        with trio.move_on_at(timeout.deadline):
            async for record in self.log.follow(seq):
                if matches(record.event, event):
                    return {"event": record.event}
                seq = record.event["seq"]
        self.log.catch_up()
        for arrived in self.log.kept(seq):
            if matches(arrived, event):
                return {"event": arrived}
        last = ", ".join(f"{e.get('source')} {e['event']}" for e in self.log.kept(self.log.last_seq - 10))
        what = f"no event {event} within {timeout.ms:.0f} ms"
        raise ClusterError(Code.TIMED_OUT, what, f"the last ones were: {last}", suggest("events", "-f"))

    async def emit(self, *, event: Mapping[str, Any]) -> EmitReply:
        if not isinstance(event.get("event"), str) or not event["event"]:
            raise ClusterError(Code.USAGE, "an event needs a name", 'its field "event"', "")
        t_ns = event.get("t_ns")
        own = {"source": "runner", "t_ns": t_ns if isinstance(t_ns, int) else time.monotonic_ns()}
        fields = {name: value for name, value in event.items() if name not in ("seq", "t_ns")}
        kept = self.log.append(cast("Event", own | fields))
        return {"seq": kept["seq"]}

    async def timeline(self, *, fault: str = "last") -> FaultReport:
        found = self.log.model.fault(fault)
        events = found.events_of(self.log.kept(found.injected["seq"] - 1))
        return {**self.log.model.report(found, time.monotonic_ns()), "events": events}

    async def incident(self, *, fault: str = "last", verbose: bool = False) -> IncidentReport:
        return incident_of(self.log.model, self.log.model.member(fault), time.monotonic_ns(), verbose=verbose)

    def _seq_of(self, since: Since) -> int:
        if since == "last-fault":
            latest = self.log.model.latest
            return latest[-1].injected["seq"] - 1 if latest else 0
        if isinstance(since, str):
            what = f"since={since!r} is neither a seq nor last-fault"
            raise ClusterError(Code.USAGE, what, "", suggest("events", "--since", "last-fault"))
        return self.log.last_seq if since is None else since


def own_changes(stop: Stop, of_incident: IncidentReport) -> list[Row]:
    """Return the changes of an incident from the beginning of one of its stops up to the next fault or stop."""
    return [row for row in of_incident["changes"] if stop.t0_ns <= (row["t_ns"] or 0) < stop.next_ns]
