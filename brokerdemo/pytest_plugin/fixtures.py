"""The pytest fixtures `brokers` and `zookeeper`, and the clusters that tests share.

    def test_my_consumer_survives(brokers):
        fault = brokers.kill("leader:demo/0")
        assert brokers.writable(fault, within="2s").writable_ms < 500

* The cluster runs in separate processes, so the fixtures work in synchronous, asyncio and trio tests.
* Tests with the same marker arguments (`@pytest.mark.brokers(n=5, session_timeout="1s")`) share one cluster per worker
  process. It starts with the first test that needs it, and stops at the end of the session, even after Ctrl-C.
* After each test the cluster is healed and the test's changes are undone. If that fails, the test fails and the next
  test gets a new cluster. With `isolate=False` the cluster is only healed.

Pytest loads this module wherever brokerdemo is installed, so it imports the harness only when a test uses a
fixture. The `Brokers` class is in `brokerdemo.harness.fixtures.synchronous_cluster`.
"""

import inspect
import itertools
import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.errors import ClusterError, Code
from brokerdemo.harness.zookeeper.fixture import ZooKeeper, zookeeper_server
from brokerdemo.pytest_plugin.environment import monkey_patcher, require_sockets, require_trio, stable_home
from brokerdemo.pytest_plugin.plugin import IN_USE, KEPT, KEPT_BY_WORKER, external_options

if TYPE_CHECKING:
    from brokerdemo.external.commands import ExternalOptions
    from brokerdemo.harness.fixtures.synchronous_cluster import Brokers, ExternalBrokers
    from brokerdemo.harness.observation.observer import WITHIN

__all__ = ["WITHIN", "Brokers", "Clusters", "ZooKeeper", "zookeeper_server"]


def __getattr__(name: str) -> Any:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from brokerdemo.harness.fixtures import synchronous_cluster

    return getattr(synchronous_cluster, name)


@pytest.fixture
def brokers(
    request: pytest.FixtureRequest, _broker_clusters: "Clusters", brokers_arguments: Mapping[str, Any]
) -> Iterator["Brokers"]:
    """A running, healthy cluster, as a `Brokers` object.

    Configure it with `@pytest.mark.brokers(...)`. Tests with the same marker arguments share a cluster. After each test
    the cluster is healed, and its topics, consumer groups and settings are restored.
    """
    marker, uses_session = request.node.get_closest_marker("brokers"), "session_brokers" in request.fixturenames
    found = _cluster_of(marker, _broker_clusters, brokers_arguments, uses_session=uses_session)
    request.node.stash[IN_USE] = found
    if found.kept and uses_session:
        yield found
    else:
        yield from _one_test(found, _broker_clusters)


@pytest.fixture(scope="session")
def brokers_arguments() -> Mapping[str, Any]:
    """The default arguments of the `brokers` marker, which also apply to `session_brokers`.

    Override this fixture to configure the cluster for all tests, for example by returning `{"n": 3}`.
    """
    return {}


@pytest.fixture(scope="session")
def session_brokers(
    request: pytest.FixtureRequest, _broker_clusters: "Clusters", brokers_arguments: Mapping[str, Any]
) -> Iterator["Brokers"]:
    """A `Brokers` object for session-scoped fixtures, such as a service that is slow to start.

    The cluster is healed after each test that depends on this fixture. Topics and consumer groups that existed before
    the test are kept, including their records, and so are all transactional ids. Tests that do not depend on this
    fixture get another cluster, so they stay isolated.
    """
    _broker_clusters.session_shape = brokers_arguments
    found = _cluster_of(None, _broker_clusters, brokers_arguments, uses_session=True)
    found.keep()
    request.session.stash[IN_USE] = found
    with stable_home():
        yield found


@pytest.fixture(autouse=True)
def _session_brokers_healed(request: pytest.FixtureRequest) -> Iterator[None]:
    # This runs after the session-scoped fixtures, whose topics are kept, and before the test's own fixtures.
    if "session_brokers" not in request.fixturenames:
        yield
        return
    clusters = request.getfixturevalue("_broker_clusters")
    for _ in _one_test(request.getfixturevalue("session_brokers"), clusters):
        yield


@pytest.fixture(scope="session")
def _broker_clusters(request: pytest.FixtureRequest) -> Iterator["Clusters"]:
    external = external_options(request.config, "brokers")
    keep = request.config.getoption("--brokers-keep")
    isolate = request.config.getini("brokers_isolate")
    clusters = Clusters(keep=keep, isolate=isolate) if external is None else ExternalClusters(external)
    try:
        yield clusters
    finally:
        clusters.close()
        request.config.stash[KEPT] = clusters.running
        getattr(request.config, "workeroutput", {})[KEPT_BY_WORKER] = clusters.running


def _cluster_of(
    marker: pytest.Mark | None, clusters: "Clusters", defaults: Mapping[str, Any], *, uses_session: bool
) -> "Brokers":
    """Return the cluster that matches a test's marker. Fail the test with a one-line message if it is invalid."""
    require_trio()
    require_sockets(unix=True)
    shape = {**defaults, **(marker.kwargs if marker else {})}
    if marker and marker.args:
        pytest.fail(f"@pytest.mark.brokers takes named arguments: brokers(n={marker.args[0]!r})", pytrace=False)
    _self, *known = inspect.signature(Clusters.start).parameters
    if wrong := [name for name in shape if name not in known]:
        pytest.fail(f"@pytest.mark.brokers has no argument {wrong[0]!r}; it has {', '.join(known)}", pytrace=False)
    try:
        with stable_home():
            return clusters.for_session(**shape) if uses_session else clusters.get(**shape)
    except (ClusterError, TypeError, ValueError) as error:
        if isinstance(error, ClusterError) and error.code == Code.ENVIRONMENT:
            raise pytest.fail.Exception(str(error), pytrace=False) from None
        given = ", ".join(f"{name}={value!r}" for name, value in shape.items())
        pytest.fail(f"@pytest.mark.brokers({given}): {error}", pytrace=False)


def _one_test(found: "Brokers", clusters: "Clusters") -> Iterator["Brokers"]:
    """Yield the cluster to one test, and undo the test's changes afterwards."""
    require_sockets(unix=True)
    with stable_home():
        found.begin_test()
        yield found
        trouble = clusters.clean_up(found)
    if trouble:
        pytest.fail(f"the test left the cluster unable to recover:\n{trouble}", pytrace=False)


class Clusters:
    """The clusters of one pytest session, keyed by the arguments of the `brokers` marker."""

    def __init__(self, *, keep: bool = False, isolate: bool = True) -> None:
        self._keep = keep
        self._isolate = isolate
        self._by_shape: dict[str, tuple[Brokers, ExitStack]] = {}
        self._numbers = itertools.count(1)
        self._has_failed = False
        self.session_shape: Mapping[str, Any] = {}
        """The marker arguments of `session_brokers`."""
        self.running: list[str] = []
        """The names of the clusters that `--brokers-keep` leaves running."""

    def get(self, **shape: Any) -> "Brokers":
        """Return the cluster for these marker arguments, starting it if necessary."""
        return self._get(self._key(shape), shape)

    def for_session(self, **shape: Any) -> "Brokers":
        """Return the cluster for a test that depends on `session_brokers`.

        That fixture's cluster keeps its records between tests, so the tests that expect empty topics do not share it.
        """
        if self._key(shape) != self._key(self.session_shape) or not shape.get("isolate", self._isolate):
            return self.get(**shape)
        return self._get("session_brokers", shape)

    def _key(self, shape: Mapping[str, Any]) -> str:
        return repr(sorted({"isolate": self._isolate, **shape}.items()))

    def _get(self, key: str, shape: Mapping[str, Any]) -> "Brokers":
        if key not in self._by_shape:
            self._by_shape[key] = self.start(**{"isolate": self._isolate, **shape})
        return self._by_shape[key][0]

    def start(
        self,
        n: int = 5,
        session_timeout: str = "1500ms",
        topics: Mapping[str, tuple[int, int]] | None = None,
        certificates: bool = True,
        seed: int = 42,
        tls: bool = False,
        sasl: str = "",
        settings: Mapping[str, str] | None = None,
        isolate: bool = True,
        host: str = "127.0.0.1",
        advertise: str | None = None,
        kafka_version: int = 3,
    ) -> tuple["Brokers", ExitStack]:
        """Start a cluster. The parameters are the arguments of `@pytest.mark.brokers`.

        Args:
            n: The number of brokers.
            session_timeout: The brokers' session timeout, which determines how soon a hang is detected.
            topics: Maps topic names to `(partitions, replication factor)`. The default is one topic, `demo`.
            certificates: Close a broker's session as soon as its process exits. If False, every failure is detected
                by the session timeout.
            seed: The seed for the choice of `"random"` targets.
            tls: Add a TLS listener to each broker. Clients get their settings from `brokers.secure_settings`.
            sasl: `"USER:PASSWORD"`. Adds a listener that requires SASL authentication.
            settings: Cluster settings, such as `{"min.insync.replicas": "2"}`.
            isolate: Restore topics, consumer groups and settings after each test. If False, only heal the cluster.
            host: The address that the brokers listen on.
            advertise: The address that the brokers advertise to clients.
            kafka_version: Use the transaction protocol and the limits of this version of Apache Kafka, 3 or 4.

        Returns:
            The cluster, and an `ExitStack` that stops it when closed.
        """
        from brokerdemo.cluster.processes import launcher
        from brokerdemo.cluster.up_options import TopicSpec, UpOptions
        from brokerdemo.durations import parse_ms
        from brokerdemo.harness.control.fresh_cluster import fresh_cluster
        from brokerdemo.harness.fixtures.synchronous_cluster import Brokers
        from brokerdemo.harness.observation.waiting import run_in_real_time

        # The pid makes the name unique; the xdist worker name makes logs easier to attribute.
        worker = os.environ.get("PYTEST_XDIST_WORKER", "main")
        name = f"pytest-{worker}-{os.getpid()}-{next(self._numbers)}"
        state_dir.pin(name)
        specs = None
        if topics is not None:
            specs = tuple(TopicSpec(name=t, partitions=p, rf=rf) for t, (p, rf) in topics.items())
        options = UpOptions(
            name=name, brokers=n, session_timeout_ms=parse_ms(session_timeout), topics=specs, base_port=0, seed=seed,
            certificates=certificates, tls=tls, sasl=sasl, host=host, advertise=advertise, certifies=True,
            kafka_version=kafka_version,
        )  # fmt: skip
        with ExitStack() as stack:
            if self._keep:
                for _ in launcher.start(options):
                    pass
                self.running.append(name)
            else:
                stack.enter_context(fresh_cluster(options))
            brokers = Brokers(name, seed)
            brokers.isolate = isolate
            if settings and (rejected := run_in_real_time(brokers.aio.config.set, "cluster", settings).rejected):
                raise ValueError(f"{rejected[0]['key']}={rejected[0]['value']}: {rejected[0]['reason']}")
            brokers.steady()  # `up` does not wait for full ISRs
            return brokers, stack.pop_all()

    def clean_up(self, brokers: "Brokers") -> str:
        """Clean up a cluster after a test, and return an error message or an empty string.

        If the cleanup fails, or the test has removed a broker, the cluster is discarded so that the next test gets a
        new one, unless a session-scoped fixture uses it.
        With `keep`, the cluster of the first failed test is left untouched for inspection.
        """
        if self._keep and brokers.failed and not self._has_failed:
            self._has_failed = True
            self._forget(brokers)
            return ""
        trouble = brokers.clean_up()
        if (trouble or brokers._has_lost_brokers()) and not brokers.kept:
            self._forget(brokers)
        return trouble

    def _forget(self, brokers: "Brokers") -> None:
        (shape,) = (shape for shape, (known, _) in self._by_shape.items() if known is brokers)
        self._by_shape.pop(shape)[1].close()

    def close(self) -> None:
        while self._by_shape:
            _, (brokers, stack) = self._by_shape.popitem()
            brokers.stop_services()
            stack.close()


class ExternalClusters(Clusters):
    """Provides a single external cluster, such as Apache Kafka or Redpanda, to all tests of a pytest session.

    A test is skipped if it needs something that the cluster does not offer.
    """

    def __init__(self, options: "ExternalOptions") -> None:
        super().__init__()
        self._options = options
        self._stack = ExitStack()
        self._brokers: ExternalBrokers | None = None

    def get(self, **shape: Any) -> "Brokers":
        if self._brokers is None:
            self._brokers = self._supervise(shape.get("seed", 42))
        here = len(self._brokers.view().brokers)
        if (wanted := shape.get("n", 1)) > here:
            pytest.skip(f"this test needs {wanted} brokers, and the cluster has {here}")
        self._brokers.shape = shape
        return self._brokers

    def for_session(self, **shape: Any) -> "Brokers":
        return self.get(**shape)

    def _supervise(self, seed: int) -> "ExternalBrokers":
        from brokerdemo.external.supervisor import Needs, supervised
        from brokerdemo.harness.fixtures.synchronous_cluster import ExternalBrokers, one_at_a_time

        name = f"pytest-external-{os.getpid()}"
        state_dir.pin(name)
        with one_at_a_time(self._options):
            self._stack.enter_context(supervised(self._options, Needs(), name, seed))
        return ExternalBrokers(name, seed, self._options)

    def clean_up(self, brokers: "Brokers") -> str:
        return brokers.clean_up()

    def close(self) -> None:
        """Restore the cluster to its original state. Raise `NotRestored` if that fails."""
        from brokerdemo.harness.fixtures.synchronous_cluster import one_at_a_time

        if self._brokers is not None:
            self._brokers.stop_services()
        with stable_home(), one_at_a_time(self._options):
            self._stack.close()


# --- the `zookeeper` fixture


@pytest.fixture(scope="session")
def _zookeeper_server(request: pytest.FixtureRequest) -> Iterator[ZooKeeper]:
    with ExitStack() as stack:
        given = request.config.getoption("--zookeeper")
        server = ZooKeeper(hosts=given, external=True) if given else stack.enter_context(zookeeper_server())
        yield server if monkey_patcher() else stack.enter_context(server.behind_proxy())


@pytest.fixture
def zookeeper(_zookeeper_server: ZooKeeper) -> Iterator[ZooKeeper]:
    """A running ZooKeeper-compatible server, as a `ZooKeeper` object: `KazooClient(zookeeper.hosts)`.

    Each test gets its own empty chroot. With `pytest --zookeeper HOSTS`, an existing ensemble is used instead.
    `zookeeper.on(...)`, `zookeeper.expire()` and `zookeeper.disconnect()` inject faults.
    """
    if not _zookeeper_server.external or _zookeeper_server.hosts != _zookeeper_server.direct_hosts:
        require_sockets(unix=False)  # a suite may allow only the host of its own ensemble
    with _zookeeper_server.for_test() as own:
        yield own
