"""One run of a program as a state machine: when to feed or restart it, and when it has finished or is stuck.

`run_states.py` has the states and their transitions. Kafka, ZooKeeper and the destination each contribute their
observations, and this module turns those into events. `execution.py` polls `next_step`, and carries out its result.
"""

import signal
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.kafka.request_faults import INPUT, SIGNALS_CLIENT, Action, Point
from brokerdemo.testing.explore.planning.destination import DestinationObservations
from brokerdemo.testing.explore.planning.plan import FIRST, Baseline, Kind, Plan
from brokerdemo.testing.explore.planning.time_limits import STARTUP_NS
from brokerdemo.testing.explore.state.feeding import wants_input_after_fault, wants_input_before_fault
from brokerdemo.testing.explore.state.finishing import is_overdue, seems_finished
from brokerdemo.testing.explore.state.grace_timer import GRACE_PERIODS_MAX
from brokerdemo.testing.explore.state.kafka_observations import KafkaObservations
from brokerdemo.testing.explore.state.process_faults import ProcessFault
from brokerdemo.testing.explore.state.run_states import TRANSITIONS, Event, RunState, Step
from brokerdemo.testing.explore.zookeeper.observations import ZooKeeperObservations
from brokerdemo.testing.judge.records import RETRY_NS
from brokerdemo.testing.judge.reference import Reference

PAUSES_MAX = 8
"""A run counts as stuck if it lasts this many times `pause_ns_max`, even if the program keeps making progress.

A correct run can have several pauses of that length: after each of three batches, after a restart, and between the
steps of the fault.
"""
INSPECT_EVERY_NS = NS_PER_S
"""How often the results of a settled service are inspected. Each inspection starts the check, so it is not cheap."""
_NOTES = {
    Step.TERMINATE: "its process group gets SIGTERM",
    Step.PAUSE: "is paused",
    Step.RESUME: "resumes",
    Step.START_SECOND: "a second instance starts",
    Step.STOP_SECOND: "the process group of the second instance gets SIGTERM",
}


@dataclass(slots=True)
class Instance:
    """One instance of the program, across its restarts."""

    starts_ns: list[int] = field(default_factory=list)
    exit_codes: list[int] = field(default_factory=list)
    """The exit code of each start. A negative code is the signal that ended it."""
    has_finished: bool = False
    """True if the instance has done its work and exited."""

    @property
    def is_running(self) -> bool:
        return len(self.starts_ns) > len(self.exit_codes)


class Crash(NamedTuple):
    """An exit that came before the instance had finished."""

    instance: str
    code: int
    is_after_restart: bool = False
    is_allowed: bool = False
    """True if a correct program may exit because of the fault."""
    t_ns: int = 0


class Timeout(NamedTuple):
    """Why a run was given up: what did not happen, and how long we waited for it."""

    reason: str
    waited_ns: int


@dataclass(slots=True, eq=False)
class Run:
    """One run of the program, with at most one fault."""

    kafka: KafkaObservations
    zookeeper: ZooKeeperObservations = field(default_factory=ZooKeeperObservations)
    destination: DestinationObservations = field(default_factory=DestinationObservations)
    directory: Path = Path()
    state: RunState = RunState.BEFORE_FAULT
    fault: ProcessFault = field(init=False)
    instances: dict[str, Instance] = field(init=False)
    to_start: list[str] = field(init=False)
    crashes: list[Crash] = field(default_factory=list)
    timeout: Timeout | None = None
    is_signalled: bool = False
    """True from our SIGKILL or SIGTERM at a Kafka request until the exit of instance 1."""
    needed_restart: bool = False
    """True if records were missing when the program had fallen idle, and it wrote them after one more start."""
    check_failure: str = ""
    """The output of `--check` if it has failed, or else an empty string."""
    last_output: str = ""
    """The end of the program's output at its last crash, or else at the end of the run, with its last traceback."""
    second_output: str = ""
    """The same for a second instance."""
    notes: list[tuple[int, str]] = field(default_factory=list)
    """Our own actions, and the exits of the program, each with its time in ns."""
    outside_files: list[str] = field(default_factory=list)
    """The files outside its working directory that the program had open for writing in a clean run."""
    seconds: float = 0
    cluster_cpu_s: float = 0
    """The CPU time of the run's cluster, including its reset. It is meaningless if the run has killed a broker."""
    was_alone: bool = True
    """False if another run was active at the same time."""
    _observed: Baseline = field(default_factory=Baseline)
    """How the program has behaved in this run, once it has finished."""
    _entered_ns: int = 0
    """When the current state began."""
    _inspected_ns: int = 0

    def __post_init__(self) -> None:
        self.fault = ProcessFault(self.kafka)
        self.instances = {name: Instance() for name in self.plan.names}
        self.to_start = self.plan.names

    @property
    def plan(self) -> Plan:
        return self.kafka.plan

    @property
    def baseline(self) -> Baseline:
        return self.kafka.baseline

    @property
    def point(self) -> Point | None:
        """The fault of this run, or None for a clean run."""
        return self.kafka.point

    # --- the decision what to do next

    def next_step(self, now_ns: int) -> Step:
        """Apply the events that the observations show, and return the next step."""
        self._share_progress(now_ns)
        while isinstance(decision := self._decide(now_ns), Event):
            self._apply(decision, now_ns)
        if decision in (Step.KILL, Step.TERMINATE):
            self.is_signalled = True
        if decision is Step.FEED:
            self.destination.feeding(self.kafka.input.records_fed)
        if decision in _NOTES:
            self.note(_NOTES[decision], now_ns)
        return decision

    def _apply(self, event: Event, now_ns: int) -> None:
        """Enter the state that follows an event. If the program has finished, record how it has behaved."""
        self.state, self._entered_ns = TRANSITIONS[self.state][event], now_ns
        if self.state in (RunState.FINISHED, RunState.EXITED):
            # `committed_ns` is 0 if the program has never committed.
            writes_after_commit = 0 < self.kafka.history.reads.committed_ns < self.destination.last_request_ns
            self._observed = replace(self.kafka.finished(now_ns), writes_after_commit=writes_after_commit)

    def _share_progress(self, now_ns: int) -> None:
        """Tell the observations of Kafka and of ZooKeeper when the program was busy elsewhere, and so was not idle.

        For example, a program sends nothing to Kafka while it reconnects to ZooKeeper or to its destination.
        """
        kafka, zookeeper = self.kafka, self.zookeeper
        if zookeeper.is_used:
            is_held_up = self.state in (RunState.AWAITING_TAKEOVER, RunState.RECOVERING) or zookeeper.fault.is_injecting
            if is_held_up or zookeeper.is_starting(now_ns):
                kafka.activity.disturbed(now_ns)
            if kafka.history.progress.advanced_ns > zookeeper.progress_ns.get("record", 0):
                zookeeper.progressed("record", kafka.history.progress.advanced_ns)
        kafka.note_progress()
        was_awaiting_destination = kafka.awaits_destination
        kafka.awaits_destination = self.destination.awaits_recovery
        # The idle time restarts only once the destination is reached, so a program that never reconnects is stuck.
        has_just_reached_destination = was_awaiting_destination and not kafka.awaits_destination
        if has_just_reached_destination or self.fault.awaits_rebalance(now_ns):
            kafka.activity.disturbed(now_ns)

    def _decide(self, now_ns: int) -> Event | Step:
        """Return the event that changes the current state, or else the step to take in it."""
        if self.is_over:
            return Step.END
        if self.state is RunState.AWAITING_TAKEOVER:
            return self._await_takeover(now_ns)
        if self.to_start:
            return Step.START
        running_ns = now_ns - self.instances[FIRST].starts_ns[0]
        if running_ns > self._duration_ns_max:
            return self._time_out("it kept working, and had not finished", running_ns)
        if self.state is RunState.BEFORE_FAULT and self._has_fault_begun:
            return Event.FAULT_TRIGGERED
        if self.state is RunState.IN_FAULT:
            return self._inject(now_ns)
        if self.state is RunState.RECOVERING:
            return self._await_recovery(now_ns)
        return self._work(now_ns)

    @property
    def _duration_ns_max(self) -> int:
        """How long a run may last even if the program is never idle: two starts, its pauses and its grace period."""
        grace_ns = GRACE_PERIODS_MAX * max(self.kafka.grace.period)
        return 2 * STARTUP_NS + PAUSES_MAX * self.kafka.pause_ns_max + grace_ns

    def _inject(self, now_ns: int) -> Event | Step:
        """Decide during the fault. The proxy carries out a ZooKeeper fault, and `self.fault` the steps of any other."""
        if self.zookeeper.fault.is_injecting:
            return self._feed_or_wait(now_ns)
        # The time is 0 after a ZooKeeper fault and for odd input, neither of which has any steps.
        if self._fault_triggered_ns and (step := self.fault.next_step(now_ns, self._fault_triggered_ns)):
            self.zookeeper.disturbed(now_ns)
            return step
        return Event.FAULT_ENDED

    def _await_takeover(self, now_ns: int) -> Event | Step:
        """Keep instance 1 down until other instances own its ephemeral znodes, or have had their time for that."""
        vacant, waited_ns = self._awaited_znodes, now_ns - self._entered_ns
        if not vacant:
            self.to_start.append(FIRST)
            return Event.TAKEN_OVER
        if waited_ns > self.zookeeper.pause_ns_max:
            return self._time_out(f"{FIRST} was down, and no other instance had taken over {vacant[0]}", waited_ns)
        return Step.START if self.to_start else Step.WAIT  # another instance may have exited, and be due to restart

    def _await_recovery(self, now_ns: int) -> Event | Step:
        """Wait until instance 1 has recovered its ZooKeeper session. Without a ZooKeeper fault, there is no wait."""
        # `_decide` makes any restart first, so an instance that is not running here has finished.
        if not self.instances[FIRST].is_running or self.zookeeper.has_recovered(now_ns):
            return Event.RECOVERED
        # A restart gives it the full time again. If it lacks no session, `has_recovered` ends the wait by itself.
        waited_ns = now_ns - max(self._entered_ns, self.instances[FIRST].starts_ns[-1])
        if waited_ns > self.zookeeper.pause_ns_max and self.zookeeper.lacks_session:
            return self._time_out(f"{FIRST} kept running, and had no ZooKeeper session again", waited_ns)
        return Step.WAIT

    def _work(self, now_ns: int) -> Event | Step:
        """Decide while no fault is in effect. The program must finish its work in Kafka, and then that in ZooKeeper."""
        assert self.state in (RunState.BEFORE_FAULT, RunState.AFTER_FAULT)
        # A clean run in which the program began at the end of its input, as with `auto.offset.reset=latest`.
        if self.point is None and self.kafka.input.is_skipped:
            return Event.WORK_DONE  # the run is repeated, with the input fed later
        # A program without input that uses ZooKeeper gets its work from there, so only ZooKeeper shows its end.
        has_kafka_work = bool(self.plan.inputs) or not self.zookeeper.is_used
        if has_kafka_work and (decision := self._await_kafka_work(now_ns)):
            self.zookeeper.disturbed(now_ns)  # ZooKeeper's waiting times begin when the work in Kafka is done
            return decision
        if self.zookeeper.is_used:
            return self._await_zookeeper_work(now_ns)
        return Event.WORK_DONE

    def _await_kafka_work(self, now_ns: int) -> Event | Step | None:
        """Feed the program and wait for it. Return None once it has finished, and its grace period is over."""
        kafka, grace = self.kafka, self.kafka.grace
        # With ZooKeeper, the run does not end here: `_await_zookeeper_work` goes on to wait for a batch job's exit.
        awaits_fault = self.point is not None and self.state is RunState.BEFORE_FAULT and not self.zookeeper.is_used
        if not grace.has_begun and seems_finished(kafka, now_ns, awaits_fault=awaits_fault):
            grace.begin()
        if grace.is_over(now_ns):
            return None
        if kafka.transactions.are_due_for_abort(now_ns):
            return Step.ABORT
        step = self._feed_or_wait(now_ns)
        # A program in its grace period has finished, so it is expected to be idle.
        if step is Step.WAIT and not grace.has_begun and is_overdue(kafka, now_ns):
            return self._time_out("it kept running, and had made no more progress", kafka.activity.idle_ns(now_ns))
        return step

    def _await_zookeeper_work(self, now_ns: int) -> Step:
        """Wait until the instances may have settled, and then inspect them from time to time; see `inspected`."""
        # A Kafka fault, such as a delay of 3 s, restarts the waiting times, and so does a rebalance.
        is_held_up_by_kafka = self.kafka.activity.idle_ns(now_ns) < 0
        self.zookeeper.disturbed(now_ns if is_held_up_by_kafka else self.kafka.history.triggered_ns)
        is_inspection_due = now_ns >= self._inspected_ns + INSPECT_EVERY_NS
        return Step.INSPECT if is_inspection_due and self.zookeeper.may_have_settled(now_ns) else Step.WAIT

    def _feed_or_wait(self, now_ns: int) -> Step:
        """Return `FEED` if the next batch of input is due, and otherwise `WAIT`."""
        wants_input = wants_input_after_fault if self.is_triggered else wants_input_before_fault
        if wants_input(self.kafka, now_ns) and not self._is_writing_around_probe(now_ns):
            return Step.FEED
        return Step.WAIT

    def _is_writing_around_probe(self, now_ns: int) -> bool:
        """Return whether the next input batch must wait because the probe, or the input before it, is being written.

        The probe is a record that is fed alone; a point at the destination counts the requests from that record on.

        Normally a commit shows that the program is done with an input batch. A program that commits first is still
        writing to its destination at that time. More input would mix the requests of two writes, so that the request
        number of a point would no longer belong to the write of the probe. The wait ends after 1 s without a request.
        It also has a time limit, because a program that polls its destination never stops sending requests.
        """
        destination, committed_ns = self.destination, self.kafka.history.reads.committed_ns
        # The run has no probe, the request numbers no longer matter after the fault, or no commit has come first.
        if not destination.probe or destination.trigger or not committed_ns:
            return False
        records_fed = self.kafka.input.records_fed
        if records_fed == destination.probe:  # the probe comes next
            commits_first = self.baseline.writes_after_commit
        elif records_fed == destination.probe + 1:  # the probe was the latest input batch
            # This is also true if the write of the probe has not even begun.
            commits_first = all(request.sent_ns > committed_ns for request in destination.probe_requests)
        else:
            return False
        # Half of `RETRY_NS` is the 1 s without a request.
        has_written_and_stopped = committed_ns < destination.last_request_ns < now_ns - RETRY_NS // 2
        has_had_its_time = self.kafka.activity.idle_ns(now_ns) >= self.kafka.retry_wait_ns
        return commits_first and not has_written_and_stopped and not has_had_its_time

    def _time_out(self, reason: str, waited_ns: int) -> Event:
        """Record what did not happen in time, for the report, and return the event that ends the run."""
        self.timeout = Timeout(reason, waited_ns)
        return Event.TIMED_OUT

    # --- what the execution reports

    def note(self, text: str, now_ns: int, name: str = FIRST) -> None:
        """Record an action of ours, or an exit, for the diagram."""
        self.notes.append((now_ns, text if name == FIRST else f"{name} {text}"))
        # The diagram of a ZooKeeper run leaves out the steps long before the fault, unless they are pinned.
        self.zookeeper.history.add(name, None, text).is_pinned = True

    def started(self, name: str, now_ns: int) -> None:
        """Record that an instance of `to_start` is being started."""
        instance = self.instances[name]
        if instance.starts_ns:
            self.note("started again", now_ns, name)
        instance.starts_ns.append(now_ns)
        self.to_start.remove(name)
        self.zookeeper.started(name, now_ns)
        if name == FIRST:
            self.kafka.started(now_ns)

    def ended(self, name: str, code: int, now_ns: int) -> None:
        """Record the exit of an instance, and decide whether it has finished, is restarted, or has failed the run."""
        instance = self.instances[name]
        instance.exit_codes.append(code)
        self.note("killed with SIGKILL" if code == -signal.SIGKILL else f"ends with exit code {code}", now_ns, name)
        # The fault may have been triggered, and have ended the process, since the last call of `next_step`.
        if self.state is RunState.BEFORE_FAULT and self._has_fault_begun:
            self._apply(Event.FAULT_TRIGGERED, now_ns)
        if name == FIRST and self._fault_triggered_ns:  # otherwise the fault may still come after the restart
            self.fault.abandon()
        self._react_to_exit(name, code, now_ns)
        self.zookeeper.ended(name, now_ns, has_finished=instance.has_finished)
        if all(instance.has_finished for instance in self.instances.values()):
            self._apply(Event.ALL_EXITED, now_ns)

    def _react_to_exit(self, name: str, code: int, now_ns: int) -> None:
        """Tell the four kinds of exit apart: by our signal, by a crash, with input left, and with the work done."""
        instance = self.instances[name]
        is_ended_by_us = self.is_signalled or (code == 0 and self._is_about_to_kill_one_of_several)
        if name == FIRST and is_ended_by_us:
            self.is_signalled = False
            self._restart(name, now_ns)
        elif code != 0 or not self._may_finish(name):
            self._crashed(name, code, now_ns)
        elif self._has_left_input and len(instance.starts_ns) == 1:
            self._restart(name, now_ns)  # as its scheduler would, but only once
        else:
            instance.has_finished = True

    @property
    def _is_about_to_kill_one_of_several(self) -> bool:
        """True while one of several instances has a request held, after which instance 1 is to be killed.

        If the request is that of another instance, instance 1 can finish and exit before we kill it. That exit counts
        as the kill, because a kill an instant earlier would have had the same effect.
        """
        is_kill = self.point is not None and self.point.action is Action.KILL_CLIENT
        # A ZooKeeper fault holds only requests of instance 1, and the proxy kills that instance itself.
        return is_kill and self.plan.instances > 1 and self.state is RunState.IN_FAULT and not self.zookeeper.point

    def _may_finish(self, name: str) -> bool:
        """Return whether an exit with 0 means that an instance has done its work. Otherwise it has given up."""
        if self.point is None:
            return True  # a clean run finds out whether the program exits
        if self.baseline.kind is Kind.BATCH_JOB or name in self.baseline.exiting:
            return True
        # A service may exit once all input is committed. If it also uses ZooKeeper, commits do not cover its duties
        # there. Example: it exits with 0 when its session expires, although the clean runs stay registered.
        return self.kafka.input.is_all_committed and not self.zookeeper.is_used

    @property
    def _has_left_input(self) -> bool:
        """True if a batch job has exited after a fault, and has left some of its input to its next run.

        Uncommitted input shows that only if the clean runs commit all of it, and no other instance is still working.
        """
        if self.point is None or not self.plan.inputs or not self.baseline.commits_everything:
            return False
        is_any_running = any(instance.is_running for instance in self.instances.values())
        return not self.kafka.input.is_all_committed and not is_any_running

    def _crashed(self, name: str, code: int, now_ns: int) -> None:
        """Record an exit before the work was done. Restart the instance once, if the run can still show something."""
        is_after_restart = len(self.instances[name].starts_ns) > 1
        # A run has one fault, which excuses at most one exit of an instance.
        is_allowed = self._may_exit(name) and not is_after_restart
        self.crashes.append(Crash(name, code, is_after_restart, is_allowed, now_ns))
        # A crash that is not allowed has failed the run. With Kafka alone, a restart still shows what it has lost.
        is_worth_restarting = is_allowed or not self.zookeeper.is_used
        if self.point is not None and not is_after_restart and is_worth_restarting:
            self._restart(name, now_ns)
        else:
            self._apply(Event.CRASHED, now_ns)

    def _may_exit(self, name: str) -> bool:
        """Return whether a correct instance may exit because of the fault.

        That is so for a fault that a few retries cannot overcome (`is_lasting`), such as the expiry of a session, and
        for a fault that sends the instance a signal.
        """
        if self.point is None:
            return False
        if self.zookeeper.point:
            return name == FIRST and self._has_fault_begun and self.point.is_lasting  # it hits only the first instance
        # Any instance may have sent the Kafka request, but only the first gets signals.
        return self.point.is_lasting or (name == FIRST and self.point.action in SIGNALS_CLIENT)

    def _restart(self, name: str, now_ns: int) -> None:
        """Start an instance again: at once, or when others have taken over the ephemeral znodes of instance 1."""
        # A takeover is required only after the fault. An exit before it is followed by a restart at once.
        if name == FIRST and self.state is not RunState.BEFORE_FAULT and (vacant := self._awaited_znodes):
            self.note(f"is kept down until another instance owns {vacant[0]}", now_ns)
            self._apply(Event.OWNER_EXITED, now_ns)
        else:
            self.to_start.append(name)

    def inspected(self, now_ns: int) -> None:
        """Decide whether the run is over, now that its tree, its records and the result of its check are known."""
        zookeeper = self.zookeeper
        self._inspected_ns = now_ns
        if zookeeper.has_finished(now_ns, is_complete=self.is_complete and not self.check_failure):
            self._apply(Event.WORK_DONE, now_ns)
        elif zookeeper.is_stuck(now_ns):
            self._apply(self._time_out("it kept running, and had not finished", zookeeper.waited_ns(now_ns)), now_ns)

    def compare(self, references: Sequence[Reference], now_ns: int) -> None:
        """Compare the logs that were read after `now_ns` with the clean runs."""
        self.kafka.compare(references, now_ns, has_failed=self.is_stuck or self.gave_up)

    # --- queries

    @property
    def _has_fault_begun(self) -> bool:
        """True if the request of the point has come. The fault may still be in effect."""
        if self.zookeeper.point:
            return self.zookeeper.fault.trigger is not None
        if self.point and self.point.request == INPUT:
            return self.kafka.input.records_fed > 0  # the odd record is in the first input batch
        return bool(self._fault_triggered_ns)

    @property
    def _fault_triggered_ns(self) -> int:
        """When a request to Kafka or to the destination triggered the fault, or 0."""
        trigger = self.kafka.history.first_trigger
        return trigger.t_ns if trigger else self.destination.triggered_ns

    @property
    def is_triggered(self) -> bool:
        """True if the fault has taken effect."""
        return self._has_fault_begun and not self.zookeeper.fault.is_injecting

    @property
    def _awaited_znodes(self) -> list[str]:
        """The ephemeral znodes of instance 1 that a running instance has yet to take over."""
        running = {name for name, instance in self.instances.items() if instance.is_running}
        return self.zookeeper.ownership.awaited(running, self.zookeeper.baseline.ownership)

    @property
    def next_batch(self) -> range:
        """The indexes of the records that the next `FEED` step writes."""
        if self.fault.is_in_steps:
            return self.fault.next_batch
        return self.kafka.input.rest if self.is_triggered else self.kafka.input.next_batch

    def is_starting(self, now_ns: int) -> bool:
        """Return whether a process is still starting, and so needs a core to itself."""
        # In Kafka, a start ends with a fetch or a write, which a program that uses ZooKeeper may never send.
        if self.zookeeper.baseline.is_known:
            return self.zookeeper.is_starting(now_ns)
        return self.kafka.activity.is_starting(now_ns)

    @property
    def is_over(self) -> bool:
        return self.state not in TRANSITIONS

    @property
    def is_stuck(self) -> bool:
        return self.state in (RunState.STUCK, RunState.NOT_TAKEN_OVER)

    @property
    def gave_up(self) -> bool:
        """True if the run has ended with a crash after which the program was not restarted."""
        return self.state is RunState.CRASHED

    @property
    def may_be_batch_job(self) -> bool:
        """True if a program that we took for a service has exited with 0 during a fault.

        It may be a batch job that exits after some seconds without input, a pause that the clean runs never had.
        """
        is_service = bool(self.plan.inputs) and self.baseline.kind is not Kind.BATCH_JOB
        return is_service and any(crash.code == 0 for crash in self.crashes)

    @property
    def is_complete(self) -> bool:
        """True if the fault, if any, was triggered, and the latest comparisons found everything of the clean runs."""
        awaits_fault = self.point is not None and not self.is_triggered
        return not awaits_fault and self.kafka.output.is_all_found and not self.wrong_znodes

    @property
    def may_have_stalled(self) -> bool:
        """True if records are missing, and only a restart of the program can show whether they are lost.

        A program without an input topic commits no offsets, so we cannot tell whether it has finished or has stalled.
        For example, the missing records may still be in its outbox table, from which a new process would send them.
        """
        if self.point is None or self.state is not RunState.FINISHED or not self.kafka.ends_when_idle:
            return False
        is_missing = self.kafka.output.is_missing_records
        # If the program has been restarted, as after a kill, a new process has already had that chance.
        return is_missing and len(self.instances[FIRST].starts_ns) == 1

    @property
    def wrong_znodes(self) -> list[str]:
        """What is wrong in ZooKeeper: misused ephemeral znodes and, if there is no check, differences in the tree.

        A program that was stuck or has given up has not finished its work, so its znodes are not judged.
        """
        if self.is_stuck or self.gave_up:
            return []
        if self.plan.has_check:
            return self.zookeeper.misuses
        differences = self.zookeeper.differences
        return [*self.zookeeper.misuses, *differences.missing, *differences.unexpected]

    def learned(self, known: Baseline) -> Baseline:
        """Return the known baseline, updated with what this clean run has shown."""
        observed = self._observed
        # A client may skip a commit if it has nothing new, so the shortest interval is that of its timer.
        commit_intervals_ns = filter(None, [known.commit_interval_ns, observed.commit_interval_ns])
        return replace(
            known,
            starts_at_end=known.starts_at_end or self.kafka.input.is_skipped,
            kind=self._learned_kind(known),
            writes_after_commit=known.writes_after_commit or observed.writes_after_commit,
            feed_needs_program=known.feed_needs_program or observed.feed_needs_program,
            input_topics=known.input_topics | observed.input_topics,
            followed_topics=known.followed_topics | observed.followed_topics,
            exiting=known.exiting | {name for name, instance in self.instances.items() if instance.has_finished},
            # The latest clean run decides. `or` would always give True, which is the default before the first run.
            commits=observed.commits,
            commits_each_batch=known.commits_each_batch and observed.commits_each_batch,
            commits_everything=known.commits_everything and observed.commits_everything,
            startup_ns=max(known.startup_ns, observed.startup_ns),
            pause_ns=max(known.pause_ns, observed.pause_ns),
            commit_interval_ns=min(commit_intervals_ns, default=0),
            late_write_ns=max(known.late_write_ns, observed.late_write_ns),
        )

    def _learned_kind(self, known: Baseline) -> Kind | None:
        """Return the kind of the program after this clean run. One exit is enough to show that it is a batch job."""
        if known.kind is Kind.BATCH_JOB or self.state is RunState.EXITED:
            return Kind.BATCH_JOB
        if self.zookeeper.is_used and not self.plan.inputs:
            return None  # it gets its work from ZooKeeper
        return self.kafka.input.program_kind
