"""Keeps one state for each broker of an external cluster, and decides which of the user's commands to run next.

No command is trusted: only the probes of a broker show that it has stopped or returned. The usual path is

    SERVING -> STOPPING -> STOPPED or PAUSED -> STARTING -> SERVING

and these invariants hold on every path:

1. After `restore`, a broker comes to serve, or has a `failure`. A start is repeated only if there is a reason to think
   that it was lost, and never while a process is seen, because the command may stop a broker that is starting.
2. No command runs for a broker that was down before a command of the run could have stopped it, unless the user asks
   for that broker (`adopt`).

`guards.py` decides whether a stop may begin. Strimzi counterpart: KafkaRoller.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf
from typing import Final, Literal

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.observe.broker_stops import StopAction

type CommandName = Literal[StopAction, "resume"]

PAUSED_AFTER_S: Final = 0.5
"""A broker that was meant to be paused counts as paused after this much silence."""
MARGIN_S: Final = 3.0
"""A running broker responds, and fetches from the controllers, at least this often."""
SHUTDOWN_WITHIN_S: Final = 60
SLOW_START_S: Final = 30
DEFAULT_SESSION_S: Final = 18.0
"""The longer of Kafka's two default session timeouts, for a cluster that reports none."""


class Phase(Enum):
    """The state of one broker."""

    SERVING = auto()
    STOPPING = auto()
    """A command is to stop it, and either that command or the broker is still running."""
    MISSED = auto()
    """It has outlived that command. If it stops after all, the run restores it."""
    STOPPED = auto()
    PAUSED = auto()
    RETURNED = auto()
    """It is back without a command, as under Kubernetes, so the next restart has nothing to do."""
    STARTING = auto()
    """The restart or resume command has been run for it."""
    COLLATERAL = auto()
    """It has stopped during a command for another broker. That command or somebody else may have stopped it."""
    FOREIGN = auto()
    """It is down, and the run does not take that for its own doing."""


@dataclass(frozen=True, slots=True)
class Liveness:
    """The latest evidence of a broker."""

    answered_s: float = -inf
    """When the latest request that it has answered was sent."""
    refused_s: float = -inf
    """When a new connection last failed. The end of an old connection could be a proxy's doing."""
    is_listed: bool = True
    fetched_s: float | None = None
    """When it last fetched from the KRaft controllers, as it does long before it opens its port. None if unknown."""
    disconnected_s: float = -inf
    """When an open connection last ended. Behind a proxy that retries, a quick restart shows nothing else."""

    def serves(self, since_s: float) -> bool:
        return self.is_listed and self.answered_s > max(since_s, self.refused_s)

    def has_process(self, since_s: float) -> bool:
        return self.answered_s > since_s or (self.fetched_s is not None and self.fetched_s > since_s)

    @property
    def refuses(self) -> bool:
        return self.refused_s >= self.answered_s


@dataclass(slots=True, eq=False)
class Command:
    """One execution of a user's command. Whoever runs it fills in `error`, `exited_s` and `finished_s`."""

    name: CommandName
    broker: int
    began_s: float
    error: ClusterError | None = None
    exited_s: float = inf
    finished_s: float = inf
    """When the processes that it has left in the background had exited too."""
    settled_s: float = inf
    """When its effect on its broker was seen, or no longer expected."""
    has_worked: bool = False

    @property
    def has_failed(self) -> bool:
        """True if it has reported a failure. After a timeout, its work may continue elsewhere."""
        return self.error is not None and not isinstance(self.error, CommandTimedOut)


class CommandTimedOut(ClusterError):
    """A command was killed, because it did not exit in time."""


@dataclass(slots=True)
class Broker:
    """What the run knows about one broker, since the latest command that was to stop it."""

    id: int
    since_s: float
    """When its phase began."""
    phase: Phase = Phase.SERVING
    seen: Liveness = field(default_factory=Liveness)
    stop: Command | None = None
    """The command that has stopped it or may have, which can be one for another broker."""
    down_s: float | None = None
    """When it stopped responding."""
    repairs: list[Command] = field(default_factory=list)
    patience_s: float | None = None
    """How long to wait for a slow start, or None if nobody wants the broker back now."""
    wanted_s: float = inf
    timed_out_s: float = inf
    """When a wait for its return first timed out."""
    failure: ClusterError | None = None
    """Why the latest attempt to restore it has ended."""

    @property
    def is_up(self) -> bool:
        return self.phase in (Phase.SERVING, Phase.MISSED, Phase.RETURNED)

    @property
    def deadline_s(self) -> float:
        return inf if self.patience_s is None else self.wanted_s + SLOW_START_S + self.patience_s

    @property
    def is_paused(self) -> bool:
        """True if it is the resume command that brings the broker back."""
        if self.phase is Phase.STARTING:
            return self.repairs[-1].name == "resume"
        if self.stop is None or self.stop.name != "pause" or self.is_up:
            return False
        return self.phase in (Phase.STOPPING, Phase.PAUSED) or not self.seen.refuses

    @property
    def may_be_exiting(self) -> bool:
        """True if the stop command did not wait for the process, which closes its port before it exits.

        A command such as `docker start` does nothing in between.
        """
        stop = self.stop
        if stop is None or stop.name != "stop" or self.down_s is None:
            return False
        first_start_s = self.repairs[0].began_s if self.repairs else inf
        return stop.error is not None or not self.down_s <= stop.finished_s <= first_start_s


class Reconciler:
    """The states of all brokers. Call `step` regularly, and run the commands that it and `stop` return."""

    def __init__(self, describe: Callable[[str, int], str], *, is_shared: bool) -> None:
        self.brokers: dict[int, Broker] = {}
        self.session_s = DEFAULT_SESSION_S
        self.unexpected_effects: list[ClusterError] = []
        """What was seen when a command missed its broker, or another broker stopped during it."""
        self._wrong_restart: ClusterError | None = None
        """Set if a broker has stopped and returned during the restart command for another one."""
        self._describe = describe
        self._is_shared = is_shared
        self._now_s = 0.0

    @property
    def _acts_within_s(self) -> float:
        """How long after its exit a command may still show an effect, unless it is a controlled shutdown."""
        return self.session_s + MARGIN_S

    def stop(self, name: StopAction, broker: int, now_s: float) -> Command:
        """Begin to stop a broker that the guards have just seen serving."""
        assert self.brokers[broker].is_up
        command = Command(name, broker, now_s)
        self.brokers[broker] = Broker(broker, now_s, Phase.STOPPING, self.brokers[broker].seen, command)
        return command

    def adopt(self, broker_id: int, now_s: float) -> None:
        """Let the run start a broker that does not serve, whoever has stopped it."""
        broker = self.brokers[broker_id]
        if broker.is_up or broker.phase in (Phase.FOREIGN, Phase.COLLATERAL):
            # Its process may still run, as after a stop command that has returned long before its effect.
            unknown = Command("stop", broker_id, -inf, exited_s=-inf, finished_s=-inf, settled_s=-inf)
            self.brokers[broker_id] = Broker(broker_id, now_s, Phase.STOPPED, broker.seen, unknown, down_s=now_s)

    def restore(self, broker_id: int, now_s: float, patience_s: float) -> None:
        """Ask for a broker to be brought back, unless that is in progress."""
        broker = self.brokers[broker_id]
        if broker.patience_s is None and broker.phase is not Phase.SERVING:
            broker.patience_s, broker.wanted_s, broker.failure = patience_s, now_s, None

    def step(self, now_s: float, liveness: Mapping[int, Liveness]) -> list[Command]:
        """Update each broker's state, and return the commands to run now."""
        self._now_s = now_s
        for number, seen in liveness.items():
            broker = self.brokers.setdefault(number, Broker(number, now_s))
            broker.seen = seen
            if broker.is_up:
                self._watch_running(broker)
            elif broker.phase is Phase.STOPPING:
                self._watch_stopping(broker)
            else:
                self._watch_absent(broker)
        commands = []
        for broker in self.brokers.values():
            if broker.patience_s is not None and (name := self._next_repair(broker)):
                commands.append(Command(name, broker.id, now_s))
                broker.repairs.append(commands[-1])
                self._enter(broker, Phase.STARTING)
        return commands

    def _enter(self, broker: Broker, phase: Phase) -> None:
        broker.phase, broker.since_s = phase, self._now_s
        if phase is Phase.SERVING:
            broker.patience_s = broker.failure = None

    # --- what the probes show

    def _down_since(self, broker: Broker, silence_s: float) -> float | None:
        """Return when a broker has stopped in its present phase: it has refused a connection, or is silent."""
        seen = broker.seen
        if seen.refused_s > broker.since_s:
            return seen.refused_s
        last_s = max(seen.answered_s, broker.since_s)
        limit_s = silence_s if seen.is_listed else min(silence_s, MARGIN_S)
        return last_s if self._now_s - last_s > limit_s else None

    def _watch_running(self, broker: Broker) -> None:
        if (down_s := self._down_since(broker, self.session_s)) is None:
            if broker.phase is Phase.RETURNED and broker.patience_s is not None:
                self._enter(broker, Phase.SERVING)
            return
        broker.down_s, broker.repairs, broker.wanted_s, broker.timed_out_s = down_s, [], self._now_s, inf
        if broker.phase is Phase.MISSED:  # its own command has acted late
            self._take_over(broker)
            return
        broker.stop = self._suspect(broker)
        self._enter(broker, Phase.FOREIGN if broker.stop is None else Phase.COLLATERAL)
        if broker.stop is not None:
            self.unexpected_effects.append(
                self._unexpected(broker.stop, f"and broker {broker.id} has stopped meanwhile")
            )

    def _suspect(self, broker: Broker) -> Command | None:
        """Return the command for another broker that was at work when this one last answered."""
        commands = (
            other.repairs[-1] if other.repairs else other.stop for other in self.brokers.values() if other is not broker
        )
        last_s = broker.seen.answered_s
        suspects = (
            command
            for command in commands
            if command is not None and command.began_s - MARGIN_S <= last_s < command.settled_s
        )
        return max(suspects, key=lambda command: command.began_s, default=None)

    def _watch_stopping(self, broker: Broker) -> None:
        command = broker.stop
        assert command is not None
        if ends_s := [t_s for t_s in (broker.seen.disconnected_s, broker.seen.refused_s) if t_s > broker.since_s]:
            broker.down_s = min(ends_s) if broker.down_s is None else broker.down_s
        else:
            # A kill that powers off the machine closes no connection. A shutdown must do more than hang.
            silence_s = {"pause": PAUSED_AFTER_S, "kill": MARGIN_S}.get(command.name, inf)
            broker.down_s = self._down_since(broker, silence_s)
        if command.exited_s == inf:
            return
        if broker.down_s is not None:
            command.settled_s, command.has_worked, broker.wanted_s = self._now_s, True, self._now_s
            self._take_over(broker)
            return
        is_shutdown = command.name in ("stop", "restart") and not command.has_failed
        within_s = SHUTDOWN_WITHIN_S if is_shutdown else self._acts_within_s
        if broker.seen.answered_s > min(command.finished_s, command.exited_s + SHUTDOWN_WITHIN_S) + within_s:
            command.settled_s = self._now_s
            self._enter(broker, Phase.MISSED)
            if command.error is None:
                seen = f"but broker {broker.id} still responded {within_s:g} s later"
                self.unexpected_effects.append(self._unexpected(command, seen))
        elif (down_s := self._down_since(broker, 2 * SHUTDOWN_WITHIN_S)) is not None:
            # It hangs, and no controller is left to drop it from the metadata.
            broker.down_s, command.settled_s = down_s, self._now_s
            self._take_over(broker)

    def _take_over(self, broker: Broker) -> None:
        """Count a broker as stopped by its `stop` command, so that the run may bring it back."""
        command = broker.stop
        assert command is not None
        if command.name == "restart":
            broker.repairs = [command]  # the same command starts it again
            self._enter(broker, Phase.STARTING)
        elif command.name == "pause" and (command.broker == broker.id or not broker.seen.refuses):
            self._enter(broker, Phase.PAUSED)
        else:
            self._enter(broker, Phase.STOPPED)

    def _watch_absent(self, broker: Broker) -> None:
        # A restart command that is still running may yet stop the broker, and so may its timeout.
        since_s = max([broker.since_s, *(command.exited_s for command in broker.repairs)])
        if len(broker.repairs) > 1:  # an earlier command may have started it, and the latest may have yet to act
            since_s += self._acts_within_s
        suspect = broker.stop if broker.phase is Phase.COLLATERAL else None
        if broker.seen.serves(since_s):
            for command in broker.repairs:
                command.settled_s, command.has_worked = min(command.settled_s, self._now_s), True
            if suspect is not None and suspect.name == "restart":
                self._wrong_restart = self._unexpected(suspect, f"and broker {broker.id} has restarted meanwhile")
            is_unasked = broker.phase is Phase.STOPPED and broker.patience_s is None
            self._enter(broker, Phase.RETURNED if is_unasked else Phase.SERVING)
        elif suspect is not None:
            self._attribute(broker, suspect)

    def _attribute(self, broker: Broker, suspect: Command) -> None:
        """Decide whether to restore a broker that has stopped during the command for another one.

        A command that has missed its own broker has probably hit this one. Otherwise a colleague is as likely, so on
        a shared cluster the broker is left alone. A restart command brings back whichever broker it has hit.
        """
        has_missed = suspect.settled_s < inf and not suspect.has_worked and not suspect.has_failed
        if suspect.name in ("kill", "stop", "pause") and (has_missed or not self._is_shared):
            self._take_over(broker)
        elif suspect.has_worked or suspect.has_failed:
            self._enter(broker, Phase.FOREIGN)

    def _unexpected(self, command: Command, seen: str) -> ClusterError:
        what = f"the {command.name} command was run for broker {command.broker}, {seen}"
        do = f"check that --{command.name} acts only on the broker whose id in the cluster's metadata is {{broker}}"
        return ClusterError(Code.ENVIRONMENT, what, self._describe(command.name, command.broker), do)

    # --- what to do about a broker that is wanted back

    def _next_repair(self, broker: Broker) -> CommandName | None:
        """Return the command to run for a broker now, if any. End the attempt if there is nothing left to wait for."""
        if broker.is_up or broker.phase is Phase.STOPPING or any(repair.exited_s == inf for repair in broker.repairs):
            return None
        if self._now_s >= broker.deadline_s:
            broker.timed_out_s = min(broker.timed_out_s, self._now_s)
        name: CommandName | None = None
        if broker.phase is Phase.PAUSED:
            name = "resume"
        elif broker.phase is Phase.STOPPED and self._may_start(broker):
            name = "restart"
        elif broker.phase is Phase.STARTING:
            name = self._repeated_repair(broker)
        if name == "resume" or (name == "restart" and self._wrong_restart is None):
            return name
        if failure := self._failure(broker):
            broker.failure, broker.patience_s = failure, None
        return None

    def _has_process(self, broker: Broker) -> bool:
        """Return True if a process of an absent broker is seen: the old one that exits, or a new one that starts."""
        assert broker.stop is not None
        # What was seen before a command that waits for the exit has ended is the old process, which is gone.
        gone_s = -inf if broker.may_be_exiting else max(broker.stop.exited_s, broker.down_s or -inf)
        return broker.seen.has_process(max(gone_s, self._now_s - MARGIN_S))

    def _may_start(self, broker: Broker) -> bool:
        """Return False while the stop is still at work, as in `docker stop ... &`, or a process is seen."""
        stop = broker.stop
        assert stop is not None
        # If the broker was down when the command exited, its background processes are others, such as a log collector.
        acts_in_background = broker.down_s is not None and broker.down_s > stop.exited_s
        waits_until_s = broker.since_s + (SHUTDOWN_WITHIN_S if stop.name == "stop" else MARGIN_S)
        is_at_work = acts_in_background and self._now_s < min(stop.finished_s, waits_until_s)
        return not is_at_work and not self._has_process(broker)

    def _repeated_repair(self, broker: Broker) -> CommandName | None:
        """Return the command to run if the last one for a starting broker must be taken to have had no effect.

        A retry follows a failure, when the broker is asked for again. An overdue start is repeated with backoff if the
        old process may have made it do nothing. The last resort is one more start when the wait has timed out.
        """
        last = broker.repairs[-1]
        if last.finished_s == inf or self._has_process(broker):
            return None
        # A command may fail after it has started a process, which then needs a moment to become visible.
        is_retry = last.has_failed and last.began_s < broker.wanted_s
        is_retry &= self._now_s > last.exited_s + self._acts_within_s
        is_overdue = self._now_s >= last.finished_s + SLOW_START_S * len(broker.repairs) and broker.timed_out_s == inf
        is_last_resort = last.began_s < broker.timed_out_s < inf
        if last.name == "resume":
            if broker.seen.refuses:  # it has died while it was paused
                return "restart" if last.has_failed or is_last_resort else None
            return "resume" if is_retry or is_overdue else None
        # Without the controllers' view, a killed broker that recovers its logs looks like one that was not started.
        is_known_absent = broker.seen.fetched_s is not None
        was_shut_down = broker.stop is not None and broker.stop.name == "stop"
        if is_last_resort and (is_known_absent or was_shut_down):
            return "restart"
        return "restart" if is_retry or (is_overdue and broker.may_be_exiting) else None

    def _failure(self, broker: Broker) -> ClusterError | None:
        """Return why the run no longer waits for a broker, or None if it does."""
        assert broker.patience_s is not None
        if broker.phase is Phase.FOREIGN:
            # Whoever has stopped it may be restarting it.
            is_starting = broker.seen.has_process(self._now_s - MARGIN_S)
            deadline_s = broker.deadline_s if is_starting else broker.since_s + SLOW_START_S
            return _not_ours(broker) if self._now_s >= deadline_s else None
        last = broker.repairs[-1] if broker.repairs else None
        waited_s = self._now_s - broker.wanted_s
        if last is not None and last.has_failed and last.began_s >= broker.wanted_s and not broker.may_be_exiting:
            return last.error
        if (wrong := self._wrong_restart) and waited_s > SLOW_START_S and not self._has_process(broker):
            return ClusterError(wrong.code, f"the command is not run again, because {wrong.what}", wrong.why, wrong.do)
        # After one timeout, only a process that is seen is worth as long a wait again.
        deadline_s = broker.deadline_s if self._has_process(broker) else broker.timed_out_s
        if self._now_s < max(deadline_s, -inf if last is None else last.exited_s + SLOW_START_S):
            return None
        why = "a process of it is running, so it was not restarted" if self._has_process(broker) else ""
        what = f"waited {broker.patience_s:.0f} s for a response from broker {broker.id}"
        return ClusterError(Code.TIMED_OUT, what, str(last.error) if last is not None and last.error else why)


def _not_ours(broker: Broker) -> ClusterError:
    """Return the error that says what was seen of a broker that the run leaves down."""
    if (suspect := broker.stop) is None:
        why = "it has stopped responding while no command of the run was at work"
    else:
        during = f"during the {suspect.name} command for broker {suspect.broker}"
        why = f"it has stopped {during}, and the run cannot know who has stopped it; ask your colleagues first"
    return ClusterError(Code.UNHEALTHY, f"broker {broker.id} is down, and the run does not start it", why)
