"""A certification: one cluster, the user's program, and one fault after the other.

The program is started once and lives through all faults, as a service does. One that ends is started again for the next
fault. At the end it gets SIGTERM.

A fault is a context manager: it is there inside its block, and repaired after it. The block begins when the cluster
serves clients again, so that a program that does not go on then has itself to blame. Two faults end by themselves.
"""

import os
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeAlias

import trio

from brokerdemo.certify.advice import Advice, advise
from brokerdemo.certify.history import Findings
from brokerdemo.certify.program import BOOTSTRAP, BOOTSTRAP_VARIABLE, STOPPED
from brokerdemo.certify.program import Program as Program
from brokerdemo.certify.records import TopicPartition
from brokerdemo.certify.request_log_reader import RequestLogs, append
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.errors import ClusterError, Code
from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.durations import format_ms
from brokerdemo.scenario.cluster import Cluster
from brokerdemo.scenario.runner import fresh_cluster

SCHEMA = "brokerdemo.certification/1"
BEHIND_S = 0.3
"""How long the followers hang before their leader dies. The session timeout is longer, so they stay in the ISR."""
REJECTED_S = 3.0


@dataclass(frozen=True, slots=True)
class Used:
    """What the program uses of the cluster."""

    partition: TopicPartition
    coordinator: int
    """The broker that keeps the offsets of its group; -1 if it has committed none."""

    @property
    def leader(self) -> str:
        return "leader:{}/{}".format(*self.partition)


Fault: TypeAlias = Callable[[Cluster, Used], AbstractAsyncContextManager[None]]


@asynccontextmanager
async def kill_leader(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """The leader of a partition dies (kill -9)."""
    fault = await cluster.kill(used.leader)
    await cluster.recovered(fault)
    yield
    await cluster.restart(fault.target)


@asynccontextmanager
async def kill_leader_ahead(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """A leader dies with records that its followers do not have yet."""
    leader = cluster.leader(*used.partition)
    followers = [broker for broker in cluster.isr(*used.partition) if broker != leader]
    for broker in followers:
        await cluster.pause(broker)
    await trio.sleep(BEHIND_S)
    fault = await cluster.kill(used.leader)
    for broker in followers:
        await cluster.resume(broker)
    await cluster.recovered(fault)
    yield
    await cluster.restart(fault.target)


@asynccontextmanager
async def kill_coordinator(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """The coordinator of its consumer group dies."""
    fault = await cluster.kill(used.coordinator)
    await cluster.recovered(fault)
    yield
    await cluster.restart(fault.target)


@asynccontextmanager
async def pause_leader(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """A leader hangs and keeps its connections."""
    async with cluster.paused(used.leader) as fault:
        await cluster.recovered(fault)
        yield


@asynccontextmanager
async def cut_leader(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """A leader is cut off: nothing reaches it, and nothing comes from it."""
    async with cluster.cut(used.leader) as fault:
        await cluster.recovered(fault)
        yield


@asynccontextmanager
async def kill_two_brokers(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """All brokers but one die, and writes are rejected for 3 s."""
    _leader, *others = sorted(cluster.live, key=lambda broker: broker != cluster.leader(*used.partition))
    await cluster.kill_together(*others)
    await trio.sleep(REJECTED_S)
    await cluster.restart(",".join(map(str, others)))
    yield


@asynccontextmanager
async def rolling_restart(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """Every broker restarts, one after the other, as for an upgrade."""
    await cluster.restart("all", rolling=True)
    yield


_FAULTS = (
    kill_leader, kill_leader_ahead, pause_leader, cut_leader, kill_two_brokers, rolling_restart, kill_coordinator,
)  # fmt: skip
FAULTS: Mapping[str, Fault] = {fault.__name__: fault for fault in _FAULTS}
KILL_PROGRAM, STOP_PROGRAM = "kill_program", "stop_program"
TITLES = {
    **{name: " ".join((fault.__doc__ or "").split()) for name, fault in FAULTS.items()},
    KILL_PROGRAM: "The program itself dies (kill -9) and is started again.",
    STOP_PROGRAM: "The program is told to end (SIGTERM).",
}
"""All faults in their order."""
OUTPUT = "output.txt"
WATCH_S = 1.0
WATCH_S_MAX = 15.0
"""A program is watched before the first fault, until it has done everything three times, or for so long."""
FAULT_S_MAX = 10.0
"""A fault is repaired when the program has gone on, or after this time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CertifyOptions:
    """`feed_per_s` records a second go to the first topic. The program may stand still for `within_ms`."""

    command: str
    brokers: int
    topics: tuple[TopicSpec, ...]
    feed_per_s: int
    faults: tuple[str, ...]
    within_ms: int
    expect: Mapping[str, str]
    """The topic whose records the program copies, by the topic of the copies."""


@dataclass(slots=True)
class Outcome:
    """How the program got through one fault."""

    fault: str
    findings: Findings
    missing: list[str]
    """What it has not taken up again."""
    exit_code: int | None
    """None: it was still running."""
    advice: list[Advice]
    is_judged: bool
    """False: the program did nothing that could have suffered, so nobody knows."""

    @property
    def lost(self) -> int:
        return self.findings.lost_records

    @property
    def survived(self) -> bool:
        allowed = STOPPED if self.fault == STOP_PROGRAM else (None, 0)
        return self.is_judged and not self.lost and not self.missing and self.exit_code in allowed

    def as_json(self) -> dict[str, Any]:
        found, wait = self.findings, self.findings.longest_wait
        return {
            "fault": self.fault,
            "survived": self.survived,
            "judged": self.is_judged,
            "written": found.acked,
            "read": found.read,
            "lost": sum(batch.records for batch in found.lost),
            "given_up": sum(batch.records for batch in found.given_up),
            "skipped": sum(found.skipped.values()),
            "not_copied": sum(found.not_copied.values()),
            "stored_twice": found.stored_twice,
            "read_twice": found.read_twice,
            "longest_wait_ms": 0.0 if wait is None else wait.ms,
            "still_waits": wait is not None and not wait.is_over,
            "missing": self.missing,
            "exit_code": self.exit_code,
            "advice": [one._asdict() for one in self.advice],
        }


def certify(options: CertifyOptions, directory: Path, notify: Callable[[Outcome], None]) -> list[Outcome]:
    """Run the program through the faults; `notify` is called after each.

    `directory` gets the program's output, and the requests and events that the findings rest on.
    ClusterError 2 when the program cannot be started, 11 when it neither writes nor reads.
    """
    up = UpOptions(
        name=f"certify-{os.getpid()}", brokers=options.brokers, topics=options.topics, base_port=0, certifies=True
    )
    directory.mkdir(parents=True, exist_ok=True)
    with fresh_cluster(up) as name:
        return trio.run(_Certification(options, directory, name).run, notify)


class _Certification:
    def __init__(self, options: CertifyOptions, directory: Path, name: str) -> None:
        place = state_dir.layout(name)
        self._options = options
        self._cluster = Cluster(AsyncControlClient(place.socket_path))
        self._logs = RequestLogs(
            self._cluster, place, range(1, options.brokers + 1), expect=options.expect, keep=directory
        )
        self._history = self._logs.history
        self._directory = directory
        self._is_short = False
        """The program ends by itself soon after its start, so the faults do not wait."""

    async def run(self, notify: Callable[[Outcome], None]) -> list[Outcome]:
        await self._cluster.steady()
        if self._options.feed_per_s:
            await self._cluster.load(f"{self._options.feed_per_s}/s", topic=self._options.topics[0].name)
        self._program = Program(self._options.command, self._cluster.bootstrap, self._directory / OUTPUT)
        outcomes: list[Outcome] = []
        try:
            for name in self._options.faults:
                try:
                    outcome = await self._go_through(name)
                except ClusterError:
                    if outcomes and outcomes[-1].exit_code:
                        break  # it does not start again after what the last fault did to it
                    raise
                if outcome is not None:
                    outcomes.append(outcome)
                    notify(outcome)
        finally:
            with trio.CancelScope(shield=True):
                await self._program.stop()
                await self._program.kill()  # what it has started and left behind
        return outcomes

    async def _go_through(self, name: str) -> Outcome | None:
        """One fault; None if it does not concern the program."""
        await self._start()
        history, cluster = self._history, self._cluster
        used = Used(history.used, history.coordinator)
        if name == "kill_coordinator" and used.coordinator < 0:
            return None
        since = await cluster.now()
        history.begin(time.monotonic_ns())
        if name == STOP_PROGRAM:
            await self._program.stop()
        elif name == KILL_PROGRAM:
            await self._program.kill()
            history.killed(time.monotonic_ns())
            await self._program.start()
        else:
            async with FAULTS[name](cluster, used):
                await self._goes_on(FAULT_S_MAX)
            await cluster.steady(within="30s")
        missing = await self._goes_on(self._options.within_ms / 1000)
        runs = self._program.runs()
        findings = await self._logs.findings(runs=runs)
        events = await cluster.events(since=since)
        append(self._directory / "events.ndjson", events)
        advice = advise(findings, history, events)
        did_something = findings.acked or findings.read or (runs and history.is_expected)
        judged = name == STOP_PROGRAM or bool(did_something) or bool(self._program.exit_code)
        return Outcome(name, findings, missing, self._program.exit_code, advice, judged)

    # --- the program

    async def _start(self) -> None:
        """Start the program, unless it runs, and watch what it does regularly."""
        while not self._program.runs():
            began_ns = time.monotonic_ns()
            self._history.watch()
            await self._program.start()
            with trio.move_on_after(self._options.within_ms / 1000):
                while self._history.progress_ns < began_ns and self._program.runs():
                    await self._logs.look()
            await self._logs.look()  # the last requests of a program that has ended
            if self._history.progress_ns < began_ns:
                raise self._did_nothing()
            if self._is_short:
                return
            watched_until = trio.current_time() + WATCH_S
            with trio.move_on_after(WATCH_S_MAX):
                while self._program.runs() and (
                    trio.current_time() < watched_until or not self._history.rhythm_is_known
                ):
                    await self._logs.look()
            self._is_short = not self._program.runs()

    def _did_nothing(self) -> ClusterError:
        code = self._program.exit_code
        what = f"ended with exit code {code}" if code is not None else f"ran for {format_ms(self._options.within_ms)}"
        return ClusterError(
            Code.SCENARIO_BROKEN,
            f"the program {what} and neither wrote nor read a record",
            self._program.last_output() or "it printed nothing",
            f"give it the address with {BOOTSTRAP} or ${BOOTSTRAP_VARIABLE}, and records with --topic t --feed 100/s",
        )

    async def _goes_on(self, within_s: float) -> list[str]:
        """Wait until the program does again what it did before the fault, or has ended; what is missing."""
        since_ns = time.monotonic_ns()
        missing: list[str] = []
        with trio.move_on_after(within_s):
            while self._program.runs():
                missing = self._history.unfinished(since_ns, time.monotonic_ns())
                if not missing:
                    return []
                await self._logs.look()
        await self._logs.look()
        return missing if self._program.runs() else []
