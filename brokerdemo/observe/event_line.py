"""Events as lines of text: `broker 4  controller_elected  broker 4 holds /master at epoch 2`.

In: an event as the supervisor streams it (JSON). Out: text. An event this file has no sentence for is printed as its
fields, so the line never says less than `--json` would have.
"""

from collections.abc import Callable, Mapping
from typing import Any

from brokerdemo.observe.events import EVERY, some
from brokerdemo.observe.fault_kinds import kind_of, lasting_fault, process_name
from brokerdemo.observe.visible_text import visible_line

JSON = Mapping[str, Any]

_FRAME = {*EVERY, "seq", "fault", "ok"}


def sentence(event: JSON) -> str:
    """The event as a sentence, without its time and source."""
    say = _SENTENCES.get(str(event.get("event")))
    try:
        return say(event) if say else _fields(event)
    except (KeyError, TypeError, ValueError):
        return _fields(event)


def role_of(event: JSON) -> str:
    """The colour of the line: good, bad, warn, accent or dim."""
    return _ROLES.get(str(event.get("event")), "dim")


def line(event: JSON, *, clock: str = "", numbered: bool = True) -> str:
    """The whole line with number, time, source, name and sentence in fixed columns."""
    seq = event.get("seq")
    number = f"{seq if seq is not None else '-':>6}  " if numbered else "  "
    head = number + (f"{clock}  " if clock else "")
    fault = f"  [{event['fault']}]" if event.get("fault") else ""
    text = f"{event.get('source', '?')!s:<12}  {event.get('event', '?')!s:<23}  {sentence(event)}{fault}"
    return head + visible_line(text.rstrip())


def _fields(event: JSON) -> str:
    shown = (f"{key}={_short(value)}" for key, value in event.items() if key not in _FRAME and value is not None)
    return " ".join(shown)


def _short(value: object) -> str:
    text = str(value)
    return text if len(text) <= 60 else text[:57] + "..."


def _partition(event: JSON) -> str:
    return f"{event['topic']}/{event['partition']}"


def _partitions(event: JSON) -> str:
    return some(event["partitions"]) or "no partition"


def _reason(event: JSON) -> str:
    brokers = ", ".join(map(str, event.get("brokers", ())))
    return str(event["reason"]).replace("_", " ") + (f": {brokers}" if brokers else "")


def _fault(event: JSON) -> str:
    if "strike" in event:
        return f"at {process_name(event['target'])}, {event['strike']}"
    if kind_of(event).part:
        return lasting_fault(event)
    roles = ", ".join(str(role) for role in event.get("roles", ()))
    damage = f" --{event['damage']}" if "damage" in event else ""
    return f"{event['kind']} {process_name(event['target'])}{damage}" + (f" ({roles})" if roles else "")


def _exit(event: JSON) -> str:
    name = f"broker {event['broker']}" if event.get("broker") is not None else str(event.get("process", "process"))
    code = event.get("exit_code", event.get("code", "?"))
    return f"{name}: signal {event['signal']}" if event.get("signal") else f"{name}: exit {code}"


def _pairs(settings: JSON) -> str:
    return ", ".join(f"{key} unset" if value is None else f"{key}={value}" for key, value in settings.items())


def _changed(event: JSON) -> str:
    changed = event.get("changed")
    what = _pairs(changed) if isinstance(changed, Mapping) else str(changed or "-")
    delay = f"  after {event['delay_ms']:.1f} ms" if event.get("delay_ms") is not None else ""
    return f"{event['znode']}: {what}{delay}"


_SENTENCES: Mapping[str, Callable[[JSON], str]] = {
    "fault_injected": _fault,
    "request_fault_armed": lambda e: f"{e['rule']}: {e['at']}",
    "request_fault_struck": lambda e: f"{e['rule']}: {e['at']}, client {e['client_id']}",
    "request_fault_disarmed": lambda e: f"{e['rule']}: {e['at']}, strikes: {e['strikes']}",
    "process_exited": _exit,
    "session_closed": lambda e: f"death certificate of broker {e['broker']} served ({e.get('certainty', 'proven')})",
    "broker_registered": lambda e: (
        f"/workers/{e['broker']} created" + (f", czxid {e['zxid']:#x}" if "zxid" in e else "")
    ),
    "broker_removed": lambda e: f"broker {e['broker']} is stopped, and its data deleted",
    "broker_fenced": lambda e: f"broker {e['broker']} fences itself: {e.get('reason', '')}",
    "session_expired": lambda e: f"the session of broker {e['broker']} has ended, so it is rejected",
    "broker_unfenced": lambda e: f"the registration of broker {e['broker']} has lived on; it serves again",
    "disk_failed": lambda e: f"broker {e['broker']} stops: {e['reason']}",
    "session_timeout_changed": lambda e: f"broker {e['broker']}: {e['session_timeout_ms']} ms from now on",
    "coordination_looking": lambda e: f"{e['process']} looks for a leader: {e.get('reason', '')}",
    "coordination_voted": lambda e: (
        f"{e['process']} votes for {'itself' if e['leader'] == e['process'] else e['leader']}, whose history ends with "
        f"{e['zxid']:#x}"
    ),
    "coordination_leading": lambda e: f"{e['process']} leads the coordination servers, epoch {e['epoch']}",
    "coordination_following": lambda e: f"{e['process']} follows {e['leader']}, epoch {e['epoch']}",
    "coordination_observing": lambda e: f"{e['process']} observes {e['leader']}, epoch {e['epoch']}",
    "coordination_taken_over": lambda e: f"the other coordination servers serve the clients of {e['process']}",
    "broker_lost": lambda e: f"/workers/{e['broker']} is gone (by {e.get('by', 'unknown')})",
    "controller_elected": lambda e: f"broker {e['broker']} holds /master at epoch {e['controller_epoch']}",
    "controller_resigned": lambda e: f"broker {e['broker']}, epoch {e['controller_epoch']}: {e.get('reason', '')}",
    "leader_started": lambda e: f"broker {e['broker']} leads {_partition(e)} at leader epoch {e['leader_epoch']}",
    "follower_started": lambda e: f"broker {e['broker']} follows {_partition(e)} at leader epoch {e['leader_epoch']}",
    "assignment_planned": lambda e: (
        f"{_partitions(e)}: {e['moves']} replica moves, at least {e['lower_bound']} needed"
        + (f" ({_reason(e)})" if e.get("reason") else "")
    ),
    "assignment_written": lambda e: (
        f"{_partitions(e)} at controller epoch {e['controller_epoch']}"
        + (f", zxid {e['zxid']:#x}" if isinstance(e.get("zxid"), int) else "")
    ),
    "replica_moves_scheduled": lambda e: (
        f"broker {e['broker']} gets its share of the replicas in {e['in_ms'] / 1000:.1f} s"
        if e.get("reason") == "broker_joined"
        else f"replicas of broker {e['broker']} move to other brokers in {e['in_ms'] / 1000:.1f} s, unless it returns"
    ),
    "replica_moves_finished": lambda e: f"{_partitions(e)} moved and in sync",
    "fault_recovered": lambda e: f"after {e['ms']:.1f} ms, detected by {e.get('detected_by')}",
    "fault_healed": lambda e: f"{e['kind']} of {process_name(e['target'])} is over",
    "first_ack": lambda e: (
        f"broker {e['broker']} acknowledges writes to {_partition(e)}, the first one after {e['waited_ms']:.1f} ms"
    ),
    "load_limited": lambda e: f"{e['reached_per_s']} of {e['rate_per_s']} writes/s, {e['skipped']} skipped",
    "writes_refused": lambda e: f"{_partition(e)}: {e['error']}",
    "write_failed": lambda e: f"{_partition(e)}: {e['records']} records, {e['error']}",
    "records_checked": lambda e: (
        f"{e['lost']} of {e['acked']} acknowledged records lost, {e['duplicates']} stored twice"
        + (f", {e['unreadable']} cannot be read now" if e["unreadable"] else "")
        + f"; longest wait of a write {e['unavailable_ms']:.0f} ms"
        + (", and one still waits" if e.get("waiting_ms") is not None else "")
    ),
    "group_resumed": lambda e: f"group {e['group']} has found broker {e['broker']}, its new coordinator",
    "group_stood_still": lambda e: f"nobody read some partitions of group {e['group']} for {e['ms']} ms",
    "isr_changed": lambda e: f"{_partition(e)} isr {','.join(map(str, e['isr']))}",
    "partition_offline": lambda e: f"{_partition(e)} has no live replica that is known to be in sync",
    "config_written": lambda e: f"{e['znode']}: {_pairs(e['settings'])}",
    "config_applied": lambda e: f"broker {e['broker']} {_changed(e)}",
    "config_rejected": lambda e: f"broker {e['broker']} {e['znode']}: {e['key']}={e['value']!r}: {e['reason']}",
}

_EVENTS_OF: Mapping[str, tuple[str, ...]] = {
    "good": (
        "broker_registered", "broker_unfenced", "cluster_ready", "config_applied", "coordination_following",
        "coordination_leading", "fault_healed", "fault_recovered", "first_ack", "group_resumed", "leader_started",
        "replica_moves_finished",
    ),
    "bad": ("config_rejected", "disk_failed", "fault_injected", "partition_offline", "process_exited", "write_failed"),
    "warn": (
        "broker_fenced", "broker_lost", "controller_resigned", "coordination_looking", "group_stood_still",
        "replica_moves_scheduled", "session_closed", "session_expired", "writes_refused",
    ),
    "accent": (
        "assignment_planned", "assignment_written", "controller_elected", "coordination_voted", "records_checked",
    ),
}  # fmt: skip
_ROLES: Mapping[str, str] = {event: role for role, events in _EVENTS_OF.items() for event in events}
