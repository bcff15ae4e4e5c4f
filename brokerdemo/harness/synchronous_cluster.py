"""`Brokers`: the object that the pytest fixture `brokers` provides.

It is a blocking wrapper around `Cluster`: each method runs the async method in a new trio event loop.
`ExternalBrokers` is the variant for an external cluster, such as Apache Kafka.
"""

import fcntl
import gc
import hashlib
import inspect
import os
import random
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace
from functools import partial, wraps
from pathlib import Path
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, cast

import trio

from brokerdemo.client import real_time as time
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.durations import parse_ms
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external import administration
from brokerdemo.external.commands import PATIENCE_MS, ExternalOptions
from brokerdemo.harness import failure_report
from brokerdemo.harness.asyncio_bridge import AnyLoopCluster, in_asyncio
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.isolation import Baseline
from brokerdemo.harness.observer import WITHIN
from brokerdemo.harness.selected_request import SelectedRequest
from brokerdemo.harness.service import Service
from brokerdemo.harness.unentered import warn_unless_entered
from brokerdemo.harness.view import ConfigChange
from brokerdemo.harness.waiting import ASK_AGAIN_S, Condition, NotInTime, run_in_real_time, wants_view
from brokerdemo.harness.watch import WatchStart
from coordination.exception_groups import first_leaf

_P = ParamSpec("_P")
SERVICE_STOPS_WITHIN = "5s"
_T = TypeVar("_T")


def _explains(error: BaseException) -> bool:
    return isinstance(error, AssertionError | ClusterError)


def _explains_itself(caught: Any) -> bool:
    return _explains(caught.value)


__tracebackhide__ = _explains_itself
"""Makes pytest hide this module's frames in the traceback of an AssertionError or a ClusterError."""


def _blocking(
    method: Callable[Concatenate[Cluster, _P], Awaitable[_T]],
) -> "Callable[Concatenate[Brokers, _P], _T]":
    """Wrap an async method of `Cluster` as a blocking method of `Brokers`."""

    @wraps(method)
    def blocking(self: "Brokers", /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return self._run(partial(method, self.aio, *args, **kwargs), method.__name__)

    return blocking


def _blocking_block(
    method: Callable[Concatenate[Cluster, _P], AbstractAsyncContextManager[_T]],
) -> "Callable[Concatenate[Brokers, _P], AbstractContextManager[_T]]":
    """Wrap a `Cluster` method that returns an async context manager, for use in a plain `with` statement."""

    @wraps(method)
    def blocking(self: "Brokers", /, *args: _P.args, **kwargs: _P.kwargs) -> AbstractContextManager[_T]:
        def begin() -> AbstractAsyncContextManager[_T]:
            entered()
            return method(self.aio, *args, **kwargs)

        manager = run_block(self, begin)
        entered = warn_unless_entered(manager, method.__name__, "with")
        return manager

    @contextmanager
    def run_block(self: "Brokers", begin: Callable[[], AbstractAsyncContextManager[_T]]) -> Iterator[_T]:
        block = begin()
        found = self._run(block.__aenter__, method.__name__)
        try:
            yield found
        except BaseException as error:
            self._run(partial(block.__aexit__, type(error), error, error.__traceback__))
            raise
        self._run(partial(block.__aexit__, None, None, None))

    return blocking


class _Current(Generic[_T]):
    """A descriptor that refreshes the cluster state and then returns the `Cluster` property of the same name."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name
        self.__doc__ = getattr(Cluster, name).__doc__

    def __get__(self, brokers: "Brokers | None", owner: type) -> _T:
        if brokers is None:
            return cast("_T", self)
        brokers.refresh()
        return cast("_T", getattr(brokers.aio, self._name))


class Brokers:
    """A running cluster with a blocking API, as provided by the `brokers` fixture.

    It has the methods of `Cluster`, called without `await` and used in `with` instead of `async with`. Its properties
    always read the current state. Async tests use `brokers.aio` instead.
    """

    def __init__(
        self, name: str, seed: int, patience_ms: float = 0, client_settings: Mapping[str, str] | None = None
    ) -> None:
        self.name = name
        """The name of the cluster, as accepted by `brokerdemo --cluster`."""
        self.socket_path = state_dir.layout(name).socket_path
        """The path of the supervisor's control socket."""
        self.aio: Cluster = AnyLoopCluster(
            AsyncControlClient(self.socket_path),
            rng=random.Random(seed),
            patience_ms=patience_ms,
            client_settings=client_settings,
        )
        """The async API, for trio and asyncio tests: `await brokers.aio.kill("controller")`."""
        self._first: Baseline | None = None
        self._before: Baseline | None = None
        self._begin = WatchStart(0, 0, {})
        self.services: list[Service] = []
        """The services that `service` has started."""
        self._services_before = 0
        self.failed = False
        """True if the current test has failed."""
        self.isolate = True
        """If True, all changes are undone after each test. If False, only topics with generated names are deleted."""
        self.kept = False
        """True if a session-scoped fixture uses the cluster. Existing topics then keep their records between tests."""

    def _run(self, work: Callable[[], Awaitable[_T]], name: str = "...") -> _T:
        if trio.lowlevel.in_trio_run():
            raise RuntimeError(f"inside a trio test, await brokers.aio.{name}(...) instead")
        try:
            return run_in_real_time(work)
        except (AssertionError, ClusterError) as error:
            # The message is enough; trio's frames would bury the failing line of the test.
            raise error.with_traceback(None) from None

    # --- blocking wrappers of the methods of `Cluster`

    kill = _blocking(Cluster.kill)
    kill_together = _blocking(Cluster.kill_together)
    terminate = _blocking(Cluster.terminate)
    pause = _blocking(Cluster.pause)
    resume = _blocking(Cluster.resume)
    begin = _blocking(Cluster.begin)
    end = _blocking(Cluster.end)
    restart = _blocking(Cluster.restart)
    heal = _blocking(Cluster.heal)

    paused = _blocking_block(Cluster.paused)
    cut = _blocking_block(Cluster.cut)
    slow = _blocking_block(Cluster.slow)
    disk = _blocking_block(Cluster.disk)
    watch = _blocking_block(Cluster.watch)

    @wraps(Cluster.on)
    def on(self, request: str, **selection: Any) -> SelectedRequest:
        return replace(self.aio.on(request, **selection), blocking=partial(self._run, name="on"))

    struck = _blocking(Cluster.struck)

    topic = _blocking(Cluster.topic)
    create_topic = _blocking(Cluster.create_topic)
    delete_topic = _blocking(Cluster.delete_topic)
    load = _blocking(Cluster.load)
    check = _blocking(Cluster.check)
    last_check = _blocking(Cluster.last_check)

    recovered = _blocking(Cluster.recovered)
    writable = _blocking(Cluster.writable)
    replicated = _blocking(Cluster.replicated)
    steady = _blocking(Cluster.steady)
    in_sync = _blocking(Cluster.in_sync)
    led = _blocking(Cluster.led)
    controller_is = _blocking(Cluster.controller_is)

    event = _blocking(Cluster.event)
    events = _blocking(Cluster.events)
    now = _blocking(Cluster.now)
    mark = _blocking(Cluster.mark)
    emit = _blocking(Cluster.emit)
    timeline = _blocking(Cluster.timeline)

    def configure(self, scope: str, settings: Mapping[str, str]) -> ConfigChange:
        """Change settings, and wait until every live broker has applied or rejected them. See `Cluster.configure`."""
        change = self._run(partial(self.aio.config.set, scope, settings), "configure")
        change.warn_if_rejected()  # outside trio, so that the warning points to the test
        return change

    def until(self, holds: Condition, what: str = "the condition", *, within: str = WITHIN) -> None:
        """Wait until `holds` returns a true value. It is checked about ten times a second.

        Args:
            holds: The condition. If it has a parameter, it receives the current `View`. If it has none, it may call
                the methods of this object.
            what: Describes the condition in the error message "waited 10s for ...".
            within: The timeout.

        Raises:
            NotInTime: If the timeout expires.
        """
        try:
            if wants_view(holds):
                self._run(partial(self.aio.until, holds, what, within=within), "until")
            else:
                self._poll(cast("Callable[[], object]", holds), what, parse_ms(within))
        except NotInTime as error:
            if in_asyncio():
                error.add_note("brokers.until() blocked the asyncio loop of the test: await brokers.aio.until(...)")
            raise

    def _poll(self, holds: Callable[[], object], what: str, within_ms: float) -> None:
        deadline = time.monotonic() + within_ms / 1000
        while not (result := holds()):
            if time.monotonic() > deadline:
                raise NotInTime(what, within_ms, self.events())
            time.sleep(ASK_AGAIN_S)
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError("the condition is async: await brokers.aio.until(...) instead")

    # --- current state

    view = refresh = _blocking(Cluster.refresh)

    bootstrap = _Current[str]()
    brokers = _Current[tuple[int, ...]]()
    controller = _Current[int]()
    controller_epoch = _Current[int]()
    external = _Current[bool]()
    listeners = _Current[dict[str, str]]()
    live = _Current[tuple[int, ...]]()
    zookeeper = _Current[str]()

    @property
    def secure_settings(self) -> dict[str, str]:
        """The librdkafka client settings: `bootstrap.servers`, plus TLS and SASL settings if they are enabled."""
        if not trio.lowlevel.in_trio_run():  # trio tests read this property, too
            self.refresh()
        return self.aio.secure_settings

    def leader(self, topic: str, partition: int) -> int | None:
        """Return the broker id of a partition's current leader, or None if the partition is offline."""
        return self.view().leader(topic, partition)

    def isr(self, topic: str, partition: int) -> tuple[int, ...]:
        """Return the broker ids of a partition's current in-sync replicas."""
        return self.view().isr(topic, partition)

    # --- before and after each test

    def keep(self) -> None:
        """Mark the cluster as used by a session-scoped fixture. Called by the plugin."""
        self.kept = True

    def service(
        self,
        command: str | Sequence[str | os.PathLike[str]],
        *,
        cwd: str | os.PathLike[str] | None = None,
        env: Mapping[str, str] | None = None,
    ) -> Service:
        """Start a program, capture its output, and stop it when the test ends.

        The `explore` marker also kills and stops it at its requests, and then starts it again.

        Args:
            command: A command line or a list of arguments. The program gets the brokers' address as `{bootstrap}` and
                in `$KAFKA_BOOTSTRAP_SERVERS`.
            cwd: The working directory. The default is the current one.
            env: Additional environment variables.
        """
        directory = Path(tempfile.mkdtemp(prefix="service-", dir=state_dir.layout(self.name).state_dir))
        service = Service(command, self.aio, directory / "output.txt", cwd=Path(cwd) if cwd else None, env=env or {})
        service.start()
        self.services.append(service)
        return service

    def stop_services(self, *, keep: int = 0) -> None:
        """Stop all but the first `keep` services. Called by the plugin."""
        while len(self.services) > keep:
            self.services.pop().stop(SERVICE_STOPS_WITHIN)

    def begin_test(self) -> None:
        """Record the topics, groups and settings that `clean_up` will restore. Called by the plugin before a test."""
        self.failed, self._services_before = False, len(self.services)
        self.aio.unique_topics.clear()  # keep the topics of session-scoped fixtures
        self.refresh()
        if self.isolate:
            now = self._run(partial(Baseline.read, self.aio))
            self._first = self._first or now
            self._before = now if self.kept else now.limited_to(self._first)
            if now.topics.keys() - self._before.topics.keys() or now.groups - self._before.groups:
                self._undo()  # a client that the previous test left running has created them
        self._begin = self._run(partial(WatchStart.now, self.aio))
        self.aio.watches.clear()

    def explain(self, test: str, reports: Path, failure: str = "") -> str:
        """Mark the test as failed, and return the `brokers` section of its report. Called by the plugin.

        The HTML report, the events and the logs are saved in a subdirectory of `reports`. `failure` is pytest's own
        description of the failure.
        """
        self.failed = True
        verdicts = [watch.seen.as_json() for watch in self.aio.watches if watch.seen.is_known]
        diagnosis = self._run(partial(failure_report.diagnose, self.aio, self._begin, verdicts))
        return failure_report.save(self.name, test, failure, diagnosis, reports, self.services)

    def clean_up(self) -> str:
        """Heal the cluster and undo the test's changes. Called by the plugin after a test.

        Returns:
            An error message if the cleanup failed, otherwise an empty string.
        """
        # Finalize clients that are only kept alive by a reference cycle, such as the traceback in `pytest.raises`.
        # Otherwise they would auto-create the deleted topics again during the next test.
        gc.collect()
        try:
            self.stop_services(keep=self._services_before)
            self.heal()
            self.load("0")
            if self.isolate:
                self._undo()
            else:
                for topic in self.view().status["topics"]:
                    if topic["name"] in self.aio.unique_topics:
                        self.delete_topic(topic["name"])
            self.steady()
        except Exception as error:
            return _message_of(error)
        return ""

    def _undo(self) -> None:
        """Restore the topics, groups and settings that `begin_test` recorded."""
        if self._before is not None:
            self._run(partial(self._before.restore, self.aio, keep_records=self.kept))


def _message_of(error: BaseException) -> str:
    error = first_leaf(error)
    return str(error) if _explains(error) else f"{type(error).__name__}: {error}"


# --- external clusters

DEFAULT_TOPICS = {"demo": (6, None)}


class ExternalBrokers(Brokers):
    """`Brokers` for an external cluster, such as Apache Kafka.

    All tests share the cluster, even across xdist workers, so a file lock allows one test at a time. `shape` holds the
    arguments of the current test's `brokers` marker.
    """

    def __init__(self, name: str, seed: int, options: ExternalOptions) -> None:
        super().__init__(name, seed, PATIENCE_MS, options.client_settings)
        self.shape: Mapping[str, Any] = {}
        self._options = options
        self._lock = ExitStack()
        self._found: administration.Baseline | None = None
        self._of_session: set[str] = set()

    def keep(self) -> None:
        """Mark the cluster as used by a session-scoped fixture, and create the topics that the fixture may need."""
        super().keep()
        self._of_session |= self._make_topics()

    def begin_test(self) -> None:
        """Acquire the lock, record the cluster's state, and apply the topics and settings of the test's marker."""
        self.failed, self._services_before = False, len(self.services)
        self._lock.enter_context(one_at_a_time(self._options))
        try:
            self._found = self._run(self._read)
            self._begin = self._run(partial(WatchStart.now, self.aio))
            self._make_topics()
            if settings := self.shape.get("settings"):
                self.configure("cluster", settings)
            self.steady()
        except BaseException:
            self.clean_up()
            raise

    def _make_topics(self) -> set[str]:
        topics = self.shape.get("topics")
        wanted = {**(DEFAULT_TOPICS if topics is None else topics)}
        for name in wanted.keys() - self._of_session:
            partitions, rf = wanted[name]
            try:
                self._run(partial(self.aio.create_topic, name, partitions=partitions, rf=rf))
            except ClusterError as error:
                if error.code != Code.CONFLICT:
                    raise
                what = f"the cluster has a topic {name} already, whose records are not those of a test"
                raise ClusterError(Code.SCENARIO_BROKEN, what) from None  # the plugin skips the test
        return set(wanted)

    def clean_up(self) -> str:
        """Heal and restore the cluster, then release the lock for the next test."""
        try:
            return super().clean_up()
        finally:
            self._lock.close()

    def _undo(self) -> None:
        if self._found is not None:
            self._run(partial(self._restore, self._found))

    async def _read(self) -> administration.Baseline:
        async with administration.connected(self._options.addresses, self._options.login) as admin:
            return await administration.Baseline.read(admin)

    async def _restore(self, found: administration.Baseline) -> None:
        async with administration.connected(self._options.addresses, self._options.login) as admin:
            await found.restore(admin)


@contextmanager
def one_at_a_time(options: ExternalOptions) -> Iterator[None]:
    """Hold a per-cluster file lock, so that this user's other pytest processes do not use the cluster meanwhile."""
    mark = hashlib.sha256(",".join(sorted(options.bootstrap.split(","))).encode()).hexdigest()[:8]
    state_dir.home().mkdir(parents=True, exist_ok=True)
    with (state_dir.home() / f"external-{mark}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield
