"""What surrounds each run of a test with the `explore` marker: its variables, its setup, and its destination."""

import multiprocessing
import tempfile
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
import trio

from brokerdemo.common.errors import cause
from brokerdemo.common.listeners import LOOPBACK
from brokerdemo.kafka.client import real_time as time
from brokerdemo.kafka.client.connection import Address
from brokerdemo.kafka.request_faults import Point
from brokerdemo.testing.explore.planning.destination import DestinationObservations, DestinationPoint, parse_destination
from brokerdemo.testing.explore.running.destination_proxy import DestinationProxy
from brokerdemo.testing.harness.observation.waiting import run_in_real_time
from brokerdemo.testing.harness.programs.run_variables import DESTINATION_VARIABLE, RunVariables
from brokerdemo.testing.harness.programs.service_runner import ServiceRunner


@dataclass(frozen=True, slots=True)
class ProxiedDestination:
    """A proxy of the destination that runs in another thread. It counts requests from the call of `arm` on."""

    observations: DestinationObservations
    _proxy: DestinationProxy
    _token: trio.lowlevel.TrioToken
    _scope: trio.CancelScope

    @property
    def address(self) -> str:
        return self._proxy.address

    @property
    def struck(self) -> bool:
        return self.observations.trigger is not None

    def arm(self) -> None:
        self.observations.feeding(self.observations.probe)

    def release(self) -> None:
        with suppress(trio.RunFinishedError):  # `stop` reports why
            self._token.run_sync_soon(self._proxy.end_fault)

    def stop(self) -> None:
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self._scope.cancel)


@contextmanager
def explored_environment(
    setup: str, destination: str, point: Point | None, host: str = LOOPBACK
) -> Iterator[ProxiedDestination | None]:
    """Set the variables of a run for the block, run the setup command, and start the proxy of the destination.

    `host` is the address on which the proxy listens.
    """
    with pytest.MonkeyPatch.context() as patch, _without_fork_server(), ExitStack() as stack:
        for name, value in RunVariables().of_instance().items():
            patch.setenv(name, value)
        if destination:
            patch.setenv(DESTINATION_VARIABLE, destination)
        if setup:
            _set_up(setup)
        proxied = None
        if destination:
            proxied = stack.enter_context(_proxied(parse_destination(destination), point, host))
            patch.setenv(DESTINATION_VARIABLE, proxied.address)
        yield proxied


@contextmanager
def _without_fork_server() -> Iterator[None]:
    """Let `multiprocessing` spawn its children. Those of its fork server would get the variables of the first run."""
    if multiprocessing.get_start_method(allow_none=True) != "forkserver":
        yield  # no fork server runs, and the test may still choose a method
        return
    multiprocessing.set_start_method("spawn", force=True)
    try:
        yield
    finally:
        multiprocessing.set_start_method("forkserver", force=True)


def _set_up(command: str) -> None:
    with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(1) as thread:
        runner = ServiceRunner("", Path(directory), lambda **_: ("", {}))  # the test has no cluster yet
        failure = thread.submit(lambda: run_in_real_time(runner.set_up, command)).result()
    if failure:
        pytest.fail(f"@pytest.mark.explore: the setup failed\n{failure}", pytrace=False)


@contextmanager
def _proxied(destination: Address, point: Point | None, host: str) -> Iterator[ProxiedDestination]:
    observations = DestinationObservations(point if isinstance(point, DestinationPoint) else None, probe=1)
    started: Future[ProxiedDestination] = Future()

    async def serve() -> None:
        async with trio.open_nursery() as nursery:
            proxy = DestinationProxy(destination, observations, nursery, time.monotonic_ns, host=host, advertised=host)
            token = trio.lowlevel.current_trio_token()
            started.set_result(ProxiedDestination(observations, proxy, token, nursery.cancel_scope))
            await trio.sleep_forever()

    with ThreadPoolExecutor(1) as thread:
        serving = thread.submit(run_in_real_time, serve)
        serving.add_done_callback(lambda _: started.cancel())  # it has no effect once the proxy has started
        proxied = started.result()
        try:
            yield proxied
        finally:
            proxied.stop()
    if error := serving.exception():
        raise cause(error) or error
