"""The captions of a failover: the new controller, the new leaders, and what clients have experienced."""

from collections.abc import Sequence
from typing import Final

from brokerdemo.dashboard.captions.text import GLANCE_S, READING_S, Caption, some_names, some_partitions
from brokerdemo.durations import readable_ms
from brokerdemo.observe.event_types import (
    AssignmentWritten,
    ClientChecked,
    ControllerElected,
    Event,
    FirstAck,
    PartitionsChecked,
    RecordsChecked,
)
from brokerdemo.observe.events import describe_given_up, in_display_order, is_internal, partition_name, partition_of
from brokerdemo.observe.fault_chart import longest_wait_ms
from brokerdemo.observe.fault_kinds import processes_name
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.model.entities import Change, PartitionChange
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.outages import has_leader
from brokerdemo.observe.model.state import State
from brokerdemo.observe.moments import SERVING, WRITABLE, describe_outages
from brokerdemo.plurals import noun_for, plural

GLANCES_MAX: Final = 6
"""How many partitions get a caption of their own when they go offline or get a new leader."""


class FailoverCaptions:
    """Follows the failover after the faults of one command. `report` is their joint report."""

    def __init__(self, faults: Sequence[Fault], report: FaultReport, state: State) -> None:
        self._report = report
        self._state = state
        self._ids = {fault.id for fault in faults}
        self._targets = [fault.target for fault in faults]
        replaced = [fault.injected for fault in faults if fault.detected_by is not None]
        self._led = {name: epoch for injected in replaced for name, epoch in (injected.get("led") or {}).items()}
        """The partitions whose leader was replaced, with their old leader epochs."""
        self._leaderless = set(self._led)
        self._captioned = [name for name in in_display_order(self._led) if not is_internal(name)][:GLANCES_MAX]
        self._unacked = {name: epoch for one in replaced for name, epoch in (one.get("probed") or {}).items()}
        self._old_controller = report["controller_before"]["id"] if report["controller_before"] else None
        self._checked: tuple[int, bool] | None = None
        """The last check's number of lost records, and whether any were unreadable."""
        self._is_written = False
        self._has_offline = False
        self._shown_moments = 0
        """1 once a caption has said that clients cannot write, and 2 once another has said that they can again."""
        self._stale_leader: int | None = None
        """A broker that kept leading after it was replaced."""

    def caption_of(self, event: Event, changes: Sequence[Change]) -> Caption | None:
        about_partitions = [self._on_partition(change) for change in changes if isinstance(change, PartitionChange)]
        return self._on_event(event) or next(filter(None, about_partitions), None)

    def _on_event(self, event: Event) -> Caption | None:
        match event["event"]:
            case "controller_elected" if self._is_successor(event):
                return self._on_controller_elected(event)
            case "assignment_written":
                return self._on_assignment_written(event)
            case "records_given_up" if event["records"] and event.get("fault") in self._ids:
                detail = describe_given_up(event["records"])[0]
                return Caption("Records are lost.", f"{detail[0].upper()}{detail[1:]}.")
            case "first_ack":
                return self._on_first_ack(event)
            case "partitions_checked" if not self._leaderless:
                return self._on_partitions_checked(event)
            case "records_checked" if event.get("fault") in self._ids:
                return self._on_records_checked(event)
            case "client_checked" if event["fault"] in self._ids:
                return self._on_client_checked(event)
        return None

    def _is_successor(self, event: ControllerElected) -> bool:
        """Return True if this election is part of the fault's recovery, and not of another fault's."""
        successor = self._report["new_controller"]
        is_concerned = self._report["detected_by"] is not None or isinstance(self._report["target"], str)
        return is_concerned and successor is not None and successor["epoch"] == event["controller_epoch"]

    def _on_controller_elected(self, event: ControllerElected) -> Caption:
        title = f"Broker {event['broker']} is the new controller."
        why = "It created /master first."
        if self._old_controller in self._targets and self._report["detected_by"] in ("session_timeout", "goodbye"):
            why = "The session of the old one has ended."
        return Caption(title, f"{why} The epoch rises to {event['controller_epoch']}.")

    def _on_assignment_written(self, event: AssignmentWritten) -> Caption | None:
        leaders = {partition_name(topic, number): leader for topic, number, leader, _ in event.get("changes", ())}
        moved = [name for name in in_display_order(leaders) if name in self._leaderless and leaders[name] >= 0]
        leaves_isr = self._report["detected_by"] and set(self._report["follows"]) & set(event.get("partitions", ()))
        if self._is_written or not (moved if self._led else leaves_isr):
            return None
        self._is_written = True
        if self._led:
            return Caption("New leaders are written.", f"{some_names([f'{n} to broker {leaders[n]}' for n in moved])}.")
        if len(self._targets) > 1:
            return Caption("They are taken out of the ISRs.", "They led none of these partitions.")
        return Caption("It is taken out of the ISRs.", "It led none of these partitions.")

    def _on_partition(self, change: PartitionChange) -> Caption | None:
        name, partition = str(change.key), change.after
        if name not in self._leaderless or partition is None:
            return None
        if change.is_going_offline and name in self._captioned:
            stands_s, self._has_offline = GLANCE_S if self._has_offline else READING_S, True
            return Caption(f"{name} is offline.", "No live replica is known to have all of its records.", stands_s)
        is_lost_yet = partition.leader not in self._targets or self._state.broker(partition.leader).silence is None
        if not change.is_takeover or partition.leader_epoch <= self._led[name] or not is_lost_yet:
            return None
        self._leaderless.discard(name)
        if name in self._captioned[:1] and (stale := self._believes_it_leads(name)) is not None:
            self._stale_leader = stale
            detail = (
                f"Broker {partition.leader} leads it now. Broker {stale} still believes that it does, and takes writes."
            )
            return Caption(f"{name} has two leaders.", detail, 2 * READING_S)
        title = f"Broker {partition.leader} leads {name}."
        if self._leaderless:
            detail = f"Not served yet: {some_partitions(self._leaderless)}."
            return Caption(title, detail, GLANCE_S) if name in self._captioned else None
        if is_internal(name) and self._captioned:
            title = "The internal topics have new leaders, too."
        state = self._state
        users = (one for key, one in state.partitions.items() if not is_internal(str(key)))
        if all(has_leader(state, one) and state.broker(one.leader).silence is None for one in users):
            return Caption(title, "Every partition has a leader again.")
        return Caption(title, f"The partitions of {processes_name(self._targets)} have a leader again.")

    def _believes_it_leads(self, partition: str) -> int | None:
        """Return a replaced broker that keeps serving this partition, because fencing is disabled."""
        if self._state.started is None or not self._state.started.get("unsafe"):
            return None
        brokers = self._state.brokers.items()
        return next((b for b, one in brokers if one.is_running and not one.is_fenced and partition in one.led), None)

    def _on_partitions_checked(self, event: PartitionsChecked) -> Caption | None:
        """Return a caption when writes fail although no leader is missing, and another when they succeed again."""
        lasting = [outage for outage in event["outages"] if outage["waits_for"] or not outage["until"]]
        if lasting and self._shown_moments == 0:
            self._shown_moments = 1
            title = f"{SERVING.capitalize()}, but writes fail." if self._led else "Writes fail."
            return Caption(title, f"{'; '.join(describe_outages(lasting))}.", 2 * READING_S)
        if not event["outages"] and self._shown_moments == 1:
            self._shown_moments = 2
            writable_ms, reason = self._report["moments"]["writable_ms"], self._report["moments"].get("not_measured")
            if writable_ms is None:
                title = "Every partition has a leader and enough in-sync replicas again."
                return Caption(title, f"Whether clients can write is not judged: {reason}." if reason else "")
            return Caption(f"{WRITABLE.capitalize()}.", f"That took {readable_ms(writable_ms)}." if writable_ms else "")
        return None

    def _on_first_ack(self, event: FirstAck) -> Caption | None:
        name = partition_of(event)
        if event["leader_epoch"] <= self._unacked.get(name, event["leader_epoch"]):
            return None
        del self._unacked[name]
        total_ms, detected_ms = (self._report["stages_ms"][stage] for stage in ("first_ack", "detected"))
        if self._unacked or total_ms is None or detected_ms is None:
            return None
        parts = f"{readable_ms(detected_ms)} to notice, {readable_ms(total_ms - detected_ms)} to take over"
        return Caption("The first record is acknowledged.", f"That took {readable_ms(total_ms)}: {parts}.")

    def _on_records_checked(self, event: RecordsChecked) -> Caption | None:
        """Report a check of the prober's records, unless it repeats the result of the previous check."""
        records, lost, unreadable = plural(event["acked"], "acknowledged record"), event["lost"], event["unreadable"]
        waited_ms = longest_wait_ms(self._report)
        wait = "" if waited_ms is None else f"Clients waited up to {readable_ms(waited_ms)}."
        if unreadable:
            caption = Caption(f"{unreadable} of {records} cannot be read now.", "They may or may not be lost.")
        elif lost:
            caption = Caption(f"{lost} of {records} {noun_for(lost, 'is', 'are')} lost.", wait)
        else:
            read = f"{plural(event['acked'], 'record was', 'records were')} read back (acks=all)."
            caption = Caption("The prober has lost no record.", f"{read} {wait}".strip())
            if self._stale_leader is not None:
                alone = f"Records that broker {self._stale_leader} acknowledges alone (acks=1) will be lost."
                caption = Caption("The prober (acks=all) has lost no record.", alone)
        previous, self._checked = self._checked, (lost, bool(unreadable))
        return None if previous == self._checked else caption

    def _on_client_checked(self, event: ClientChecked) -> Caption:
        client, records = f"The acks={event['acks']} client", plural(event["acked"], "acknowledged record")
        if not event["lost"]:
            return Caption(f"{client} has lost no record.", f"Its {records} were read back.")
        leader = "The old leader" if self._stale_leader is None else f"Broker {self._stale_leader}"
        why = f"{leader} acknowledged them alone, and deleted them as a follower."
        return Caption(f"{client} lost {event['lost']} of {event['acked']} records.", why, 2 * READING_S)
