"""The faults of the `explore` marker: which points a test can have, and how one is carried out beside its body."""

import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from brokerdemo.client import real_time as time
from brokerdemo.cluster import state_dir
from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.explore.destination import DESTINATION
from brokerdemo.explore.open_transactions import is_time_to_abort, left_open
from brokerdemo.explore.points import destination_points, points_of
from brokerdemo.external.commands import parse_bootstrap
from brokerdemo.harness.clients.request_log_tail import RequestLogTail
from brokerdemo.harness.control.selected_request import RequestFault
from brokerdemo.harness.fixtures.synchronous_cluster import Brokers
from brokerdemo.harness.observation.waiting import run_in_real_time
from brokerdemo.harness.programs.program import STOPPED
from brokerdemo.harness.programs.service import Service, forget_dead_clients
from brokerdemo.judge.history import ProgramHistory
from brokerdemo.kafka.request_faults import HOLDS, INPUT, Action, Point, Rule
from brokerdemo.kafka.request_log_entry import LogEntry
from brokerdemo.pytest_plugin.explored_environment import ProxiedDestination

POLL_S = 0.02
WITHIN_NS = 15 * NS_PER_S
"""The default of `brokerdemo explore --within`, for which the marker has no argument."""
_ENDS_SERVICE = (Action.KILL_CLIENT, Action.STOP_CLIENT)


def default_points(
    history: ProgramHistory, destination: ProxiedDestination | None = None, *, has_service: bool
) -> list[Point]:
    """Return the points of a test, without the errors that a correct program may exit on, and without outages.

    A test's own timeouts may be too short for an outage. With `like_kafka`, every death of a broker causes one.
    """
    points = [one for one in points_of(history, by_topic=False) if one.action not in _ENDS_SERVICE]
    # The test's own clients write too, so end the service at each topic. A generated name differs between runs.
    ends = (one for one in points_of(history, is_service=True) if one.action in _ENDS_SERVICE and has_service)
    points[:0] = [replace(one, topic=re.sub(r"-[0-9a-f]{8}$", "-*", one.topic)) for one in ends]
    points = [point for point in dict.fromkeys(points) if not point.is_lasting and not point.outage_ms]
    if destination and has_service:
        until_commit_ns = max(0, history.reads.committed_ns - history.progress_ns)
        points[:0] = destination_points(destination.observations.probe_requests, until_commit_ns)
    return points


def why_impossible(point: Point, *, has_service: bool, has_destination: bool = False) -> str:
    if point.request == DESTINATION and not has_destination:
        return f"{point} needs the argument destination='HOST:PORT'"
    if point.action in _ENDS_SERVICE:
        return "" if has_service else f"{point.action} needs a process: start it with brokers.service(...)"
    return f"only `brokerdemo explore` can try {point}" if point.action in HOLDS or point.request == INPUT else ""


@contextmanager
def explored_run(
    brokers: Brokers,
    point: Point | None,
    client: str,
    history: ProgramHistory,
    destination: ProxiedDestination | None = None,
) -> Iterator[None]:
    """Arm a fault for the block, and add the requests of `client`, or of all clients, to `history`."""
    tail, has_ended = RequestLogTail(state_dir.layout(brokers.name)), threading.Event()

    def record_requests() -> None:
        for entry in tail.read():
            if client in ("", entry.client_id):
                history.add(entry)
        history.observed_until_ns = time.monotonic_ns()

    def forget_dead_clients_of(is_selected: Callable[[LogEntry], bool]) -> None:
        selection = ProgramHistory(0)
        selection.requests.extend(filter(is_selected, history.requests))
        run_in_real_time(forget_dead_clients, parse_bootstrap(brokers.aio.bootstrap), selection)

    def wait_until(condition: Callable[[], object]) -> bool:
        """Wait until the condition holds. Return False if the body of the test ends first."""
        while not condition():
            if has_ended.wait(POLL_S):
                return False
        return True

    def running_services() -> list[Service]:
        return [service for service in brokers.services if service.exit_code is None]

    def end_services(point: Point, fault: RequestFault | ProxiedDestination) -> None:
        if not wait_until(lambda: fault.struck):
            return
        services = running_services()
        if point.action is Action.KILL_CLIENT:
            has_ended.wait(point.duration_ms / 1000)
        release = threading.Timer(point.duration_ms / 1000, fault.release)
        if point.action is Action.STOP_CLIENT:
            release.start()
        for service in services:
            if point.action is Action.KILL_CLIENT:
                service.kill()
            else:
                service.stop()
        release.cancel()
        restart(services, fault)

    def restart_services_that_exit(point: Point, fault: ProxiedDestination) -> None:
        """End a fault of the destination when its time is up, and restart once the services that exit because of it."""
        if not wait_until(lambda: fault.struck):
            return

        def exited() -> list[Service]:
            return [service for service in brokers.services if service.exit_code not in (None, *STOPPED)]

        end_ns = time.monotonic_ns() + point.ms * NS_PER_MS
        wait_until(lambda: exited() or time.monotonic_ns() > end_ns)
        fault.release()
        if wait_until(exited):
            restart(exited(), fault)

    def restart(services: list[Service], fault: RequestFault | ProxiedDestination) -> None:
        record_requests()
        killed_ns = time.monotonic_ns()
        forget_dead_clients_of(lambda entry: not entry.transactional_id)
        fault.release()
        for service in services:
            service.start()
        while (open_ids := left_open(history, killed_ns)) and not has_ended.wait(POLL_S):
            now_ns = time.monotonic_ns()
            if is_time_to_abort(history, killed_ns, now_ns, now_ns - max(killed_ns, history.advanced_ns), WITHIN_NS):
                break
            record_requests()
        forget_dead_clients_of(lambda entry: entry.transactional_id in open_ids and not entry.member)

    with ExitStack() as stack:
        stack.callback(record_requests)
        if destination:
            destination.arm()
        if point is not None and destination and point.request == DESTINATION:
            stack.callback(destination.release)
            carry_out = end_services if point.action is Action.KILL_CLIENT else restart_services_that_exit
            stack.callback(stack.enter_context(ThreadPoolExecutor(1)).submit(carry_out, point, destination).result)
        elif point is not None:
            # The request may be the test's own, so hold it instead of discarding it. It is lost if its sender dies.
            armed = replace(point, action=Action.HOLD, ms=0) if point.action in _ENDS_SERVICE else point
            fault = RequestFault(Rule(armed, client=client), None, brokers.aio, brokers._run, must_strike=False)
            stack.enter_context(fault)
            if point.action in _ENDS_SERVICE:
                stack.callback(stack.enter_context(ThreadPoolExecutor(1)).submit(end_services, point, fault).result)
        stack.callback(has_ended.set)
        yield
