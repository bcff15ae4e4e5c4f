"""Reports why the registration of a local broker has ended, and records a znode that was deleted by hand as a fault.

The coordination service does not say why an ephemeral znode is gone: its session may have expired, or a client may have
deleted it. We name a session timeout as the cause only if the broker may have missed heartbeats, for example because it
was paused. We know that a client has deleted the znode when the broker itself reads that it is gone, because a
successful read proves that the broker's session is still alive.
"""

from brokerdemo import znodes
from brokerdemo.cluster.fault_injection import FaultInjector
from brokerdemo.cluster.fault_registry import FaultRegistry
from brokerdemo.cluster.processes.broker_processes import LocalBrokers
from brokerdemo.durations import NS_PER_MS
from brokerdemo.observe.event_types import Event
from brokerdemo.observe.timeline import signs_of_deletion

LOOK_BACK_EVENTS = 200
LOOK_BACK_MS = 1_000
"""How far back to search the event log for the first effects of a znode that was deleted by hand.

We learn of the deletion only when the znode's owner reports it, and other brokers may react sooner. For example, after
`/master` is deleted, a new controller may be elected before the old one resigns. Such events count as part of the fault
if they are at most this much older than the owner's report, and among the last `LOOK_BACK_EVENTS` events.
"""


class Registrations:
    """Follows the registrations of this host's brokers. `listen` must see each event before the timelines do."""

    def __init__(self, brokers: LocalBrokers, registry: FaultRegistry, faults: FaultInjector) -> None:
        self._brokers = brokers
        self._registry = registry
        self._faults = faults
        self._unheard: set[int] = set()
        """The brokers that have fenced themselves because their sessions may have expired."""

    def ended(self, broker_id: int) -> None:
        """Emit `registration_ended` for a broker that has left /workers, if it runs on this host."""
        broker = self._brokers.by_id.get(broker_id)
        if broker is not None and not self._brokers.stopping:
            self._brokers.log.emit({"event": "registration_ended", "broker": broker_id, "by": broker.lost_by()})

    def listen(self, event: Event) -> None:
        """Change an event's cause from `session_timeout` to `unknown` if nothing suggests missed heartbeats."""
        match event["event"]:
            case "broker_lost" | "registration_ended":
                if event.get("by") == "session_timeout" and not self._was_silent(event["broker"]):
                    event["by"] = "unknown"
            case "broker_fenced" if not event["reason"].startswith(znodes.WORKERS):
                self._unheard.add(event["broker"])
            case "broker_registered" | "broker_unfenced":
                self._unheard.discard(event["broker"])

    def _was_silent(self, broker_id: int) -> bool:
        broker = self._brokers.by_id.get(broker_id)
        if broker is None or not broker.alive or broker.paused or broker_id in self._unheard:
            return True
        return self._registry.may_be_silent(broker_id)

    def record_deletion(self, event: Event) -> None:
        """Record a fault if a broker reports that its znode is gone. This is the last listener of the event log."""
        if event["event"] == "broker_fenced" and event["reason"].startswith(znodes.WORKERS):
            broker, znode, epoch = event["broker"], znodes.worker_path(event["broker"]), None
        elif event["event"] == "controller_resigned" and event["reason"].startswith(f"{znodes.MASTER} "):
            broker, znode, epoch = event["broker"], znodes.MASTER, event["controller_epoch"]
        else:
            return
        recent = self._recent(event)
        signs = list(signs_of_deletion(recent, broker, epoch))
        if epoch is not None and not signs and self._faults.controller_epoch != epoch:
            return  # a controller that was paused finds out late, and its replacement belongs to the pause's timeline
        if broker in self._brokers.by_id and not self._brokers.stopping:
            t0_ns = min([event["t_ns"], *signs])
            self._faults.note_deletion(broker, znode, t0_ns, [one for one in recent if one["t_ns"] >= t0_ns], epoch)

    def _recent(self, event: Event) -> list[Event]:
        """Return the last events up to this one, except those that are part of another fault's recovery."""
        since_ns = event["t_ns"] - LOOK_BACK_MS * NS_PER_MS
        recent = self._brokers.log.kept(event["seq"] - LOOK_BACK_EVENTS)
        ends = [one["seq"] for one in recent if one["event"] in ("fault_injected", "fault_recovered")]
        return [one for one in recent if one["t_ns"] > since_ns and one["seq"] > max(ends, default=0)]
