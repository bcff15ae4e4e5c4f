"""Records a znode of a local broker that was deleted by hand as a fault.

The coordination service does not say why an ephemeral znode is gone. We know that a client has deleted it when the
broker itself reads that it is gone, because a successful read proves that the broker's session is still alive.
"""

from collections.abc import Sequence

from brokerdemo.cluster.fault_injection import FaultInjector
from brokerdemo.cluster.processes.broker_processes import LocalBrokers
from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import BaseEvent, is_a
from brokerdemo.observe.model.failover import signs_of_deletion

LOOK_BACK_EVENTS = 200
LOOK_BACK_MS = 1_000
"""How far back to search the event log for the first effects of a znode that was deleted by hand.

We learn of the deletion only when the znode's owner reports it, and other brokers may react sooner. For example, after
`/master` is deleted, a new controller may be elected before the old one resigns. Such events count as part of the fault
if they are at most this much older than the owner's report, and among the last `LOOK_BACK_EVENTS` events.
"""


def record(brokers: LocalBrokers, faults: FaultInjector, event: ev.BrokerFenced | ev.ControllerResigned) -> None:
    """Record a fault if a broker reports that its znode is gone. This is a listener of the event log."""
    if (znode := event.get("deleted_znode")) is None:
        return
    broker, epoch = event["broker"], event["controller_epoch"] if is_a(event, ev.ControllerResigned) else None
    recent = _recent(brokers.log.kept(event["seq"] - LOOK_BACK_EVENTS), event["t_ns"] - LOOK_BACK_MS * NS_PER_MS)
    signs = list(signs_of_deletion(recent, broker, epoch))
    if epoch is not None and not signs and brokers.log.model.state.controller_epoch != epoch:
        return  # a controller that was paused finds out late, and its replacement belongs to the pause's timeline
    if broker in brokers.by_id and not brokers.stopping:
        t0_ns = min([event["t_ns"], *signs])
        faults.note_deletion(broker, znode, t0_ns, [event for event in recent if event["t_ns"] >= t0_ns], epoch)


def _recent(events: Sequence[BaseEvent], since_ns: int) -> list[BaseEvent]:
    """Return the events after `since_ns`, except those that are part of another fault's recovery."""
    ends = [event["seq"] for event in events if is_a(event, ev.FaultInjected | ev.FaultRecovered)]
    return [event for event in events if event["t_ns"] > since_ns and event["seq"] > max(ends, default=0)]
