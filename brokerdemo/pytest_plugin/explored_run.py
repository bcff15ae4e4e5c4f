"""One run under the `explore` marker: which points a test can have, and how one is carried out beside its body."""

import os
import re
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, fields, replace
from typing import Any, Self

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.kafka.client import real_time as time
from brokerdemo.kafka.client.admin import connected
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.kafka.request_faults import HOLDS, INPUT, Action, Point, Rule
from brokerdemo.kafka.request_log_entry import LogEntry
from brokerdemo.pytest_plugin.explored_environment import ProxiedDestination, explored_environment
from brokerdemo.testing.explore.planning.destination import DESTINATION
from brokerdemo.testing.explore.planning.points import destination_points, points_of
from brokerdemo.testing.explore.state.open_transactions import is_time_to_abort, left_open
from brokerdemo.testing.explore.verdicts.outcomes import split_accepted
from brokerdemo.testing.harness.clients.request_log_tail import RequestLogTail
from brokerdemo.testing.harness.clients.watch import Seen
from brokerdemo.testing.harness.control.selected_request import RequestFault
from brokerdemo.testing.harness.fixtures.synchronous_cluster import Brokers
from brokerdemo.testing.harness.observation.waiting import run_in_real_time
from brokerdemo.testing.harness.programs.program import STOPPED
from brokerdemo.testing.harness.programs.service import Service
from brokerdemo.testing.harness.programs.service_options import WatchedOptions, refuse_unknown
from brokerdemo.testing.harness.programs.service_rejections import addresses_of
from brokerdemo.testing.harness.programs.service_runner import ServiceRunner
from brokerdemo.testing.judge.history import ProgramHistory

POLL_S = 0.02
WITHIN_NS = 15 * NS_PER_S
"""The default of `brokerdemo explore --within`, for which the marker has no argument."""
_ENDS_SERVICE = (Action.KILL_CLIENT, Action.STOP_CLIENT)

type _Fault = RequestFault | ProxiedDestination
"""An armed fault. Both kinds tell whether they have `struck`, and can `release` what they hold."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The arguments of the `explore` marker. See `parse`."""

    client: str = ""
    """Inject faults only into requests with this client id."""
    at: Iterable[str] | str = ()
    """Try only these fault points, such as `"Produce#1:after:drop"`.

    Kafka errors at which a program may exit, and outages such as `kill_broker=10s`, are tried only if they are named
    here. Under `like_kafka=True` or `--brokers-like-kafka`, every death of a broker is such an outage, so the test's
    own timeouts must allow for 10 s. The marker cannot start a second instance.
    """
    accept: Iterable[str] | str = ()
    """The findings to tolerate, such as `"at-risk"`, and the fault points at which any failure is tolerated."""
    first: bool = False
    """Stop at the first failure."""
    strict: bool = False
    """Count a failure without reproducing it.

    Otherwise a test whose assertion fails in only one run is not judged, which pytest reports as a failure too.
    """
    setup: str = ""
    """A command that runs in the current directory before the fixtures of each run, with its `$BROKERDEMO_RUN`.

    With or without a setup, the test gets `$BROKERDEMO_RUN` and `$BROKERDEMO_PORT`.
    """
    destination: str = ""
    """The `HOST:PORT` of a server that also gets faults. A service reaches it at `$BROKERDEMO_DESTINATION`.

    Its requests are counted from the start of the test.
    """
    proxy_host: str = "127.0.0.1"
    """The address of the destination's proxy. Whoever can reach it can reach the destination."""
    service: WatchedOptions = field(default_factory=WatchedOptions)
    """With any of these, the body of each run is also judged as by `watch`."""

    @classmethod
    def parse(cls, *positional: object, **arguments: Any) -> Self:
        """Return the arguments that the user has written. Raises TypeError."""
        if positional:
            raise TypeError("explore() takes only keyword arguments")
        own = {item.name for item in fields(cls)} - {"service"}
        service: Any = {name: arguments.pop(name) for name in list(arguments) if name not in own}
        refuse_unknown(service, WatchedOptions, "explore")
        return cls(service=service, **arguments)

    @property
    def accepted(self) -> frozenset[str]:
        """The findings that `accept` names. Raises ClusterError (usage)."""
        return split_accepted([self.accept] if isinstance(self.accept, str) else self.accept)[0]


@dataclass(slots=True)
class Run:
    """One run of an explored test, at a `point` or without faults."""

    point: Point | None
    options: Options
    history: ProgramHistory
    destination: ProxiedDestination | None = None
    environment: ExitStack = field(default_factory=ExitStack)
    reports: list[pytest.TestReport] = field(default_factory=list)
    has_service: bool = False
    watches: list[Seen] = field(default_factory=list)
    """The results of the watches that have ended in the test."""
    crashes: list[str] = field(default_factory=list)
    """A description of each crash of a service, even if the test has expected it."""
    has_completed_body: bool = False
    marker_watch: Seen | None = None
    """The watch that the arguments of the marker describe, if any."""
    failed_watch: Seen | None = None
    """The watch that has failed the test, if any."""
    failed_subtests: list[pytest.TestReport] = field(default_factory=list)
    is_in_body: bool = False
    """True while the test function runs. Any report made during that time belongs to a subtest."""

    @property
    def failure(self) -> pytest.TestReport | None:
        return next((report for report in (*self.failed_subtests, *self.reports) if report.failed), None)

    @property
    def seconds(self) -> float:
        return sum(report.duration for report in self.reports)

    def set_up(self) -> None:
        """Give this run its variables, its setup and its destination."""
        options = self.options
        environment = explored_environment(options.setup, options.destination, self.point, options.proxy_host)
        self.destination = self.environment.enter_context(environment)


def default_points(
    history: ProgramHistory, destination: ProxiedDestination | None = None, *, has_service: bool
) -> list[Point]:
    """Return the points of a test, without the errors that a correct program may exit on, and without outages.

    A test's own timeouts may be too short for an outage. With `like_kafka`, every death of a broker causes one.
    """
    at_kafka = _points_that_end_service(history) if has_service else []
    at_kafka += [point for point in points_of(history, by_topic=False) if point.action not in _ENDS_SERVICE]
    at_kafka = [point for point in dict.fromkeys(at_kafka) if not point.is_lasting and not point.outage_ms]
    if not destination or not has_service:
        return at_kafka
    until_commit_ns = max(0, history.reads.committed_ns - history.progress.last_record_ns)
    return destination_points(destination.observations.probe_requests, until_commit_ns) + at_kafka


def _points_that_end_service(history: ProgramHistory) -> list[Point]:
    """Return the kills and stops of a test's service. The test's own clients write too, so each topic gets its own.

    The random suffix of a generated topic name differs between runs, so it becomes `-*`.
    """
    points = (point for point in points_of(history, is_service=True) if point.action in _ENDS_SERVICE)
    return [replace(point, topic=re.sub(r"-[0-9a-f]{8}$", "-*", point.topic)) for point in points]


def why_impossible(point: Point, *, has_service: bool, has_destination: bool = False) -> str:
    """Return why the marker cannot try a point in a test, or an empty string if it can."""
    if point.request == DESTINATION and not has_destination:
        return f"{point} needs the argument destination='HOST:PORT'"
    if point.action in _ENDS_SERVICE:
        return "" if has_service else f"{point.action} needs a process: start it with brokers.service(...)"
    if point.action in HOLDS or point.request == INPUT:  # they need control of the input, or a second instance
        return f"only `brokerdemo explore` can try {point}"
    return ""


@contextmanager
def explored_run(
    brokers: Brokers,
    point: Point | None,
    client: str,
    history: ProgramHistory,
    destination: ProxiedDestination | None = None,
) -> Iterator[None]:
    """Arm a fault for the block, and add the requests of `client`, or of all clients, to `history`."""
    run = _FaultDriver(brokers, client, history)
    with ExitStack() as stack:
        stack.callback(run.record_requests)
        if destination:
            destination.arm()
        if point is not None:
            fault: _Fault
            if destination and point.request == DESTINATION:
                fault = destination
                stack.callback(destination.release)
            else:
                fault = _request_fault(brokers, point, client)
                stack.enter_context(fault)
            # The brokers carry out any other fault by themselves, such as a lost response.
            if point.action in _ENDS_SERVICE or point.request == DESTINATION:
                thread = stack.enter_context(ThreadPoolExecutor(1))
                stack.callback(thread.submit(run.carry_out, point, fault).result)  # wait for it, and raise its error
        stack.callback(run.has_ended.set)  # this comes first on the way out, and ends the waits of the steps
        yield


def _request_fault(brokers: Brokers, point: Point, client: str) -> RequestFault:
    """Return the part of a fault that the brokers carry out."""
    if point.action in _ENDS_SERVICE:
        # The request may be the test's own, so hold it instead of discarding it. It is lost if its sender dies.
        point = replace(point, action=Action.HOLD, ms=0)
    return RequestFault(Rule(point, client=client), None, brokers.aio, brokers._run, must_strike=False)


class _FaultDriver:
    """One run of a test: its requests, and the steps of its fault, which a thread takes while the body is running."""

    def __init__(self, brokers: Brokers, client: str, history: ProgramHistory) -> None:
        self.has_ended = threading.Event()
        """Set when the body of the test has ended."""
        self._brokers = brokers
        self._client = client
        self._history = history
        self._tail = RequestLogTail(state_dir.layout(brokers.name))

    def record_requests(self) -> None:
        """Add the new entries of the brokers' request logs to the history."""
        for entry in self._tail.read():
            if self._client in ("", entry.client_id):
                self._history.add(entry)
        self._history.observed_until_ns = time.monotonic_ns()

    def carry_out(self, point: Point, fault: _Fault) -> None:
        """Wait until a request triggers a fault of the services or of the destination, and then take its steps."""
        if not self._wait_until(lambda: fault.struck):
            return
        if point.action is Action.KILL_CLIENT:
            self._kill_services(point, fault)
        elif point.action is Action.STOP_CLIENT:
            self._stop_services(point, fault)
        else:
            self._restart_services_that_exit(point, fault)

    def _kill_services(self, point: Point, fault: _Fault) -> None:
        """Kill the services when the request of a point has been held for its duration, and restart them."""
        services = self._running_services()
        self.has_ended.wait(point.duration_ms / 1000)
        for service in services:
            service.kill()
        self._restart(services, fault)

    def _stop_services(self, point: Point, fault: _Fault) -> None:
        """Send SIGTERM to the services while the request of a point is held, and restart them.

        A service may wait for the response as it shuts down, so the request is released after the point's duration.
        """
        services = self._running_services()
        release = threading.Timer(point.duration_ms / 1000, fault.release)
        release.start()
        for service in services:
            service.stop()
        release.cancel()
        self._restart(services, fault)

    def _restart_services_that_exit(self, point: Point, fault: _Fault) -> None:
        """End a fault of the destination when its time is up, and restart once the services that exit because of it."""
        end_ns = time.monotonic_ns() + point.ms * NS_PER_MS
        self._wait_until(lambda: self._exited_services() or time.monotonic_ns() > end_ns)
        fault.release()
        if self._wait_until(self._exited_services):
            self._restart(self._exited_services(), fault)

    def _restart(self, services: list[Service], fault: _Fault) -> None:
        """Start services again, and spare them the timeouts of their dead processes' group members and transactions."""
        self.record_requests()
        killed_ns = time.monotonic_ns()
        run_in_real_time(self._evict)
        fault.release()
        for service in services:
            service.start()
        run_in_real_time(self._abort, self._wait_for_transactions(killed_ns))

    def _wait_for_transactions(self, killed_ns: int) -> set[str]:
        """Let restarted services finish the transactions that were open at their death. Return the ids of the rest."""
        history = self._history
        while (open_ids := left_open(history, killed_ns)) and not self.has_ended.wait(POLL_S):
            now_ns = time.monotonic_ns()
            idle_ns = now_ns - max(killed_ns, history.progress.advanced_ns)
            if is_time_to_abort(history, killed_ns, now_ns, idle_ns, WITHIN_NS):
                break
            self.record_requests()
        return open_ids

    async def _evict(self) -> None:
        """Remove the group members of other processes than the test's, as their session timeouts would."""
        members = self._of_other_processes(lambda entry: "" if entry.transactional_id else entry.member)
        async with connected(parse_bootstrap(self._brokers.aio.bootstrap)) as admin:
            await ServiceRunner.evict(admin, self._history, members)

    async def _abort(self, open_ids: set[str]) -> None:
        """Abort these transactions, unless they are the test's own."""
        async with connected(parse_bootstrap(self._brokers.aio.bootstrap)) as admin:
            for transactional_id in open_ids & self._of_other_processes(lambda entry: entry.transactional_id):
                await admin.fence_producer(transactional_id)

    def _of_other_processes(self, id_of: Callable[[LogEntry], str]) -> set[str]:
        """Return the ids whose latest request has not come from the test's process."""
        clients, own = {id_of(entry): entry.client for entry in self._history.requests}, addresses_of(os.getpid())
        return {name for name, client in clients.items() if name and client not in own}

    def _wait_until(self, condition: Callable[[], object]) -> bool:
        """Wait until the condition holds. Return False if the body of the test ends first."""
        while not condition():
            if self.has_ended.wait(POLL_S):
                return False
        return True

    def _running_services(self) -> list[Service]:
        return [service for service in self._brokers.services if service._poll() is None]

    def _exited_services(self) -> list[Service]:
        """Return the services that have exited by themselves, and not because the test has stopped them."""
        return [service for service in self._brokers.services if service._poll() not in (None, *STOPPED)]
