"""`Brokers`: the cluster that the pytest fixture `brokers` gives to a test.

It is the synchronous interface of a scenario's `Cluster`: each method runs the async one in an event loop of its own.
`ExternalBrokers` is the same on a cluster that runs elsewhere.
"""

import fcntl
import gc
import hashlib
import inspect
import random
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace
from functools import partial, wraps
from pathlib import Path
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, cast

import trio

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
from brokerdemo.harness.request_faults import SelectedRequest
from brokerdemo.harness.view import ConfigChange
from brokerdemo.harness.waiting import ASK_AGAIN_S, Condition, NotInTime, wants_view
from brokerdemo.harness.watch import WatchStart

_P = ParamSpec("_P")
_T = TypeVar("_T")


def _explains(error: BaseException) -> bool:
    return isinstance(error, AssertionError | ClusterError)


def _explains_itself(caught: Any) -> bool:
    return _explains(caught.value)


__tracebackhide__ = _explains_itself
"""Tells pytest to leave the frames of this module out of such a failure."""


def _blocking(
    method: Callable[Concatenate[Cluster, _P], Awaitable[_T]],
) -> "Callable[Concatenate[Brokers, _P], _T]":
    """A method of `Cluster` for synchronous tests."""

    @wraps(method)
    def blocking(self: "Brokers", /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return self._run(partial(method, self.aio, *args, **kwargs), method.__name__)

    return blocking


def _blocking_block(
    method: Callable[Concatenate[Cluster, _P], AbstractAsyncContextManager[_T]],
) -> "Callable[Concatenate[Brokers, _P], AbstractContextManager[_T]]":
    """The same for a method that returns a context manager."""

    @wraps(method)
    @contextmanager
    def blocking(self: "Brokers", /, *args: _P.args, **kwargs: _P.kwargs) -> Iterator[_T]:
        block = method(self.aio, *args, **kwargs)
        found = self._run(block.__aenter__, method.__name__)
        try:
            yield found
        except BaseException as error:
            self._run(partial(block.__aexit__, type(error), error, error.__traceback__))
            raise
        self._run(partial(block.__aexit__, None, None, None))

    return blocking


class _Current(Generic[_T]):
    """The property of `Cluster` with the same name, evaluated on a fresh state."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name
        self.__doc__ = getattr(Cluster, name).__doc__

    def __get__(self, brokers: "Brokers | None", owner: type) -> _T:
        if brokers is None:
            return cast("_T", self)
        brokers.refresh()
        return cast("_T", getattr(brokers.aio, self._name))


class Brokers:
    """A running cluster, for synchronous tests; `brokers.aio` is the same for trio and asyncio."""

    def __init__(
        self, name: str, seed: int, patience_ms: float = 0, client_settings: Mapping[str, str] | None = None
    ) -> None:
        self.name = name
        self.socket_path = state_dir.layout(name).socket_path
        self.aio: Cluster = AnyLoopCluster(
            AsyncControlClient(self.socket_path),
            rng=random.Random(seed),
            patience_ms=patience_ms,
            client_settings=client_settings,
        )
        """The async interface: `await brokers.aio.kill("controller")`, `async with brokers.aio.paused(3): ...`"""
        self._first: Baseline | None = None
        self._before: Baseline | None = None
        self._begin = WatchStart(0, 0, {})
        self.failed = False
        """Whether the present test has failed."""
        self.isolate = True
        """Whether all changes of a test are undone. If not, only the topics with generated names are deleted."""
        self.kept = False
        """Whether a fixture of the whole session uses the cluster: then tests leave its records alone."""

    def _run(self, work: Callable[[], Awaitable[_T]], name: str = "...") -> _T:
        if trio.lowlevel.in_trio_run():
            raise RuntimeError(f"inside a trio test, await brokers.aio.{name}(...) instead")
        try:
            return trio.run(work)
        except (AssertionError, ClusterError) as error:
            # The message says it all; trio's frames would hide the line of the test.
            raise error.with_traceback(None) from None

    # --- as in `Cluster`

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
        """Write settings and wait until every live broker has applied them. Warn about those that brokers reject."""
        change = self._run(partial(self.aio.config.set, scope, settings), "configure")
        change.warn_if_rejected()  # outside trio, so that the warning names the line of the test
        return change

    def until(self, holds: Condition, what: str = "the condition", *, within: str = WITHIN) -> None:
        """Wait until `holds` returns true. A condition without parameters may call any method of this object."""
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

    # --- the cluster as it is now

    view = refresh = _blocking(Cluster.refresh)

    bootstrap = _Current[str]()
    brokers = _Current[tuple[int, ...]]()
    controller = _Current[int]()
    controller_epoch = _Current[int]()
    external = _Current[bool]()
    live = _Current[tuple[int, ...]]()
    zookeeper = _Current[str]()

    @property
    def secure_settings(self) -> dict[str, str]:
        """Settings for librdkafka's clients: the address, and what TLS and SASL need if the cluster has them."""
        if not trio.lowlevel.in_trio_run():  # trio tests read this property, too
            self.refresh()
        return self.aio.secure_settings

    def leader(self, topic: str, partition: int) -> int | None:
        """Return the broker id of a partition's leader; None when it is offline."""
        return self.view().leader(topic, partition)

    def isr(self, topic: str, partition: int) -> tuple[int, ...]:
        return self.view().isr(topic, partition)

    # --- before and after each test

    def keep(self) -> None:
        """A fixture of the whole session uses the cluster."""
        self.kept = True

    def begin_test(self) -> None:
        """Remember what the cluster holds before a test; `clean_up` brings it back to that."""
        self.failed = False
        self.aio.unique_topics.clear()  # those of a fixture of the session stay
        self.refresh()
        if self.isolate:
            now = self._run(partial(Baseline.read, self.aio))
            self._first = self._first or now
            self._before = now if self.kept else now.limited_to(self._first)
            if now.topics.keys() - self._before.topics.keys() or now.groups - self._before.groups:
                self._undo()  # a client that the test before has left running has made them
        self._begin = self._run(partial(WatchStart.now, self.aio))
        self.aio.watches.clear()

    def explain(self, test: str, reports: Path) -> str:
        """Why the present test may have failed. Everything else that is known goes into a folder in `reports`."""
        self.failed = True
        verdicts = [watch.seen.as_json() for watch in self.aio.watches if watch.seen.is_known]
        lines = self._run(partial(failure_report.explain, self.aio, self._begin, verdicts))
        text = "\n".join(lines)
        folder = failure_report.save(self.name, test, text, reports, self._begin)
        return f"{text}\nreport.html, events and logs: {folder}"

    def clean_up(self) -> str:
        """Heal the cluster and undo what the test has changed. Returns what is wrong then, or an empty text."""
        # Clients that only a cycle still holds, such as the traceback in `pytest.raises`, end now. Later they would
        # create the deleted topics again, in the middle of the next test.
        gc.collect()
        try:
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
        """Undo what the test has changed."""
        if self._before is not None:
            self._run(partial(self._before.restore, self.aio, keep_records=self.kept))


def _message_of(error: BaseException) -> str:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return str(error) if _explains(error) else f"{type(error).__name__}: {error}"


# --- on a cluster that runs elsewhere

DEFAULT_TOPICS = {"demo": (6, 3)}


class ExternalBrokers(Brokers):
    """A cluster that runs elsewhere. All tests share it, also those of other xdist workers, so a lock lets one test run
    at a time.

    `shape` holds the arguments of the present test's marker.
    """

    def __init__(self, name: str, seed: int, options: ExternalOptions) -> None:
        super().__init__(name, seed, PATIENCE_MS, options.client_settings)
        self.shape: Mapping[str, Any] = {}
        self._options = options
        self._lock = ExitStack()
        self._found: administration.Baseline | None = None
        self._of_session: set[str] = set()

    def keep(self) -> None:
        """Make the topics now, which the fixture of the session may need."""
        super().keep()
        self._of_session |= self._make_topics()

    def begin_test(self) -> None:
        """Remember what there is, and make what the marker asks for."""
        self.failed = False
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
        """As for other clusters; then the next test may begin."""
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
    """Keep the tests of other processes of this user away from the cluster."""
    mark = hashlib.sha256(",".join(sorted(options.bootstrap.split(","))).encode()).hexdigest()[:8]
    state_dir.home().mkdir(parents=True, exist_ok=True)
    with (state_dir.home() / f"external-{mark}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield
