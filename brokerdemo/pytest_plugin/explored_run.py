"""The faults of the `explore` marker: which points a test can have, and how one is carried out beside its body."""

import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from brokerdemo.client import real_time as time
from brokerdemo.cluster import state_dir
from brokerdemo.explore.open_transactions import has_had_its_chance, left_open
from brokerdemo.explore.points import points_of
from brokerdemo.external.commands import parse_bootstrap
from brokerdemo.harness.request_log_tail import RequestLogTail
from brokerdemo.harness.selected_request import RequestFault
from brokerdemo.harness.service import forget_dead_clients
from brokerdemo.harness.synchronous_cluster import Brokers
from brokerdemo.harness.waiting import run_in_real_time
from brokerdemo.judge.history import ProgramHistory
from brokerdemo.judge.records import RETRY_NS
from brokerdemo.kafka.request_faults import HOLDS, INPUT, Action, Point, Rule
from brokerdemo.kafka.request_log_entry import LogEntry

POLL_S = 0.02
_ENDS_SERVICE = (Action.KILL_CLIENT, Action.STOP_CLIENT)


def default_points(history: ProgramHistory, *, has_service: bool) -> list[Point]:
    """Return the points of a test, without the faults that a correct program may exit on."""
    points = [one for one in points_of(history, by_topic=False) if one.action not in _ENDS_SERVICE]
    # The test's own clients write too, so end the service at each topic. A generated name differs between runs.
    ends = (one for one in points_of(history, is_service=True) if one.action in _ENDS_SERVICE and has_service)
    points[:0] = [replace(one, topic=re.sub(r"-[0-9a-f]{8}$", "-*", one.topic)) for one in ends]
    return [point for point in dict.fromkeys(points) if not point.is_lasting]


def why_impossible(point: Point, *, has_service: bool) -> str:
    if point.action in _ENDS_SERVICE:
        return "" if has_service else f"{point.action} needs a process: start it with brokers.service(...)"
    return f"only `brokerdemo explore` can try {point}" if point.action in HOLDS or point.request == INPUT else ""


@contextmanager
def explored_run(brokers: Brokers, point: Point | None, client: str, history: ProgramHistory) -> Iterator[None]:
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

    def restart_services(point: Point, fault: RequestFault) -> None:
        while not fault.struck:
            if has_ended.wait(POLL_S):
                return
        services = [service for service in brokers.services if service.exit_code is None]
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
        record_requests()
        killed_ns = time.monotonic_ns()
        forget_dead_clients_of(lambda entry: not entry.transactional_id)
        fault.release()
        for service in services:
            service.start()
        while (open_ids := left_open(history, killed_ns)) and not has_ended.wait(POLL_S):
            if has_had_its_chance(history, killed_ns, time.monotonic_ns() - RETRY_NS):
                break
            record_requests()
        forget_dead_clients_of(lambda entry: entry.transactional_id in open_ids and not entry.member)

    with ExitStack() as stack:
        stack.callback(record_requests)
        if point is not None:
            # The request may be the test's own, so hold it instead of discarding it. It is lost if its sender dies.
            armed = replace(point, action=Action.HOLD, ms=0) if point.action in _ENDS_SERVICE else point
            fault = RequestFault(Rule(armed, client=client), None, brokers.aio, brokers._run, must_strike=False)
            stack.enter_context(fault)
            if point.action in _ENDS_SERVICE:
                restarts = stack.enter_context(ThreadPoolExecutor(1)).submit(restart_services, point, fault)
                stack.callback(restarts.result)
                stack.callback(has_ended.set)
        yield
