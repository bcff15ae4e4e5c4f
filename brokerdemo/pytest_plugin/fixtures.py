"""The pytest fixtures `brokers`, `certify` and `zookeeper`.

    def test_my_consumer_survives(brokers):
        fault = brokers.kill("leader:demo/0")
        assert brokers.writable(fault, within="2s").writable_ms < 500

* The cluster runs in separate processes, so the fixtures work in synchronous, asyncio and trio tests.
* Tests with the same marker arguments (`@pytest.mark.brokers(n=5, session_timeout="1s")`) share one cluster per worker
  process. It starts with the first test that needs it, and stops at the end of the session, even after Ctrl-C.
* After each test the cluster is healed and the test's changes are undone. If that fails, the test fails and the next
  test gets a new cluster. With `isolate=False` the cluster is only healed.

Pytest loads this module wherever brokerdemo is installed, so it imports the harness only when a test uses a
fixture. Some annotations are quoted for that reason: reading a fixture's signature would evaluate them.
The `Brokers` class is in `brokerdemo.testing.harness.fixtures.synchronous_cluster`.
"""

from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from typing import Any, cast

import pytest

from brokerdemo.common.visible_text import visible_lines
from brokerdemo.pytest_plugin import on_demand, summary
from brokerdemo.pytest_plugin.brokers_marker import accepted_by, cluster_of, members_of, naming_the_marker, shape_of
from brokerdemo.pytest_plugin.clusters import Clusters, ExternalClusters
from brokerdemo.pytest_plugin.environment import monkey_patcher, require_sockets, require_trio, stable_home
from brokerdemo.pytest_plugin.requested_by_name import depends_on, is_of_plugin, may_request
from brokerdemo.pytest_plugin.session import ACCEPTED, IN_USE, ZOOKEEPER_IN_USE, external_options, suite_choices
from brokerdemo.testing.harness.zookeeper.fixture import ZooKeeper, zookeeper_ensemble, zookeeper_server

_HEALED: pytest.StashKey[on_demand.Lifecycle] = pytest.StashKey()
"""The cluster of `session_brokers`, if `_session_brokers_healed` cleans it up after this test."""
_SESSION_ZOOKEEPER = pytest.StashKey[ZooKeeper]()
_OF_THE_MARKER = ("brokers", "certify", "zookeeper")
"""The fixtures that a test's `brokers` marker configures."""


@pytest.fixture
def brokers(
    request: pytest.FixtureRequest, _broker_clusters: Clusters, brokers_arguments: Mapping[str, Any]
) -> "Iterator[on_demand.Brokers]":  # noqa: UP037
    """A running, healthy cluster, as a `Brokers` object.

    Configure it with `@pytest.mark.brokers(...)`. Tests with the same marker arguments share a cluster.

    After each test, the fixture restores every setting, heals all faults, deletes new topics and consumer groups,
    removes added brokers, gives brokers their old ports back, and empties the initial topics. If the cluster cannot
    recover, the test fails. The next test then gets a new cluster, as it does after a test that has removed a broker.

    Tests with `isolate=False` share a cluster that isolated tests do not use. With `--brokers-bootstrap`, all tests use
    that one external cluster.
    """
    shape = shape_of(request.node.get_closest_marker("brokers"), brokers_arguments)
    if uses_session := may_request(request, "session_brokers"):
        request.getfixturevalue("session_brokers")
    cluster = request.node.stash[IN_USE] = cluster_of(shape, _broker_clusters, uses_session=uses_session)
    cluster.brokers.aio._accepted = request.node.stash[ACCEPTED] = accepted_by(request.node, brokers_arguments)
    if cluster is request.node.stash.get(_HEALED, None):
        yield cluster.brokers
        return
    yield from _one_test(cluster, _broker_clusters)
    got_session = "session_brokers" in request.fixturenames and is_of_plugin(request.node, "session_brokers")
    if got_session and not cluster.kept and _broker_clusters.is_session_shape(shape):
        pytest.fail(
            "the test got a fixture of `session_brokers` by name, so its `brokers` was another cluster\n"
            "  try: add `session_brokers` to the test's arguments",
            pytrace=False,
        )


@pytest.fixture(scope="session")
def brokers_arguments() -> Mapping[str, Any]:
    """The default arguments of the `brokers` marker, which also apply to `session_brokers`, but not to `certify`.

    Override this fixture to configure the cluster for all tests, for example by returning `{"n": 3}`.
    """
    return {}


@pytest.fixture(scope="session")
def session_brokers(
    request: pytest.FixtureRequest, _broker_clusters: Clusters, brokers_arguments: Mapping[str, Any]
) -> "Iterator[on_demand.Brokers]":  # noqa: UP037
    """A `Brokers` object for session-scoped fixtures, such as a service that is slow to start.

    The cluster is healed after each test that depends on this fixture. Topics and consumer groups that existed before
    the test are kept, including their records, and so are the internal topics and all transactional ids. Tests that
    do not depend on this fixture get another cluster, unless the cluster is external or `advertise` has a fixed port.

    Because the internal topics are kept, only the first test waits for a coordinator. `__consumer_offsets` is still
    deleted after a test that changes that topic or a cluster setting, adds a broker, or leaves a transaction open,
    unless your fixture has a consumer group. A test can choose that topic's size with `configure` or `create_topic`.

    A test may also request your fixture with `request.getfixturevalue("shop")`, or by a name from `parametrize`. The
    plugin looks for the name in the test's source, so it misses a name that a function or a global variable provides.
    Such a test fails until you add `session_brokers` to its arguments.
    """
    _broker_clusters.session_shape = shape_of(None, brokers_arguments)
    cluster = cluster_of(_broker_clusters.session_shape, _broker_clusters, uses_session=True)
    cluster.keep()
    cluster.brokers.aio._accepted = accepted_by(request.node, brokers_arguments)
    request.session.stash[IN_USE] = cluster
    with stable_home():
        yield cluster.brokers


@pytest.fixture(autouse=True)
def _session_brokers_healed(request: pytest.FixtureRequest) -> Iterator[None]:
    # This runs after the session-scoped fixtures, whose topics are kept, and before the test's own fixtures.
    if (cluster := _session_value(request, "session_brokers", IN_USE)) is None:
        yield
        return
    clusters = request.getfixturevalue("_broker_clusters")
    request.node.stash[_HEALED] = cluster
    cluster.brokers.aio._accepted = request.node.stash[ACCEPTED] = accepted_by(request.node, clusters.session_shape)
    shape = shape_of(request.node.get_closest_marker("brokers"), clusters.session_shape)
    if isinstance(clusters, ExternalClusters):  # the test's marker applies to the same cluster
        cluster_of(shape, clusters, uses_session=True)
    elif not clusters.is_session_shape(shape) and not any(may_request(request, name) for name in _OF_THE_MARKER):
        pytest.fail(
            "@pytest.mark.brokers cannot change the cluster of `session_brokers`\n"
            "  try: return its arguments from the fixture `brokers_arguments`",
            pytrace=False,
        )
    for _ in _one_test(cluster, clusters):
        yield


def _session_value[T](request: pytest.FixtureRequest, name: str, key: pytest.StashKey[T]) -> T | None:
    """Return the object of one of our session-scoped fixtures, or None if the test does not use that fixture."""
    if name not in request.fixturenames or not is_of_plugin(request.node, name):
        return None
    request.getfixturevalue(name)  # a suite's fixture that extends ours may return anything
    return request.session.stash.get(key, None)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef: Any, request: pytest.FixtureRequest) -> Generator[None, object, object]:
    """Keep what a long-lived fixture creates on the session's cluster, also if a test's body has requested it."""
    cluster = request.session.stash.get(IN_USE, None)
    if cluster is None or not cluster.is_in_test:
        return (yield)
    is_long_lived_user = fixturedef.scope != "function" and depends_on(request, fixturedef, "session_brokers")
    if not is_long_lived_user:
        return (yield)
    with cluster.outliving_test():
        return (yield)


@pytest.fixture(scope="session")
def _broker_clusters(request: pytest.FixtureRequest) -> Iterator[Clusters]:
    external = external_options(request.config, "brokers")
    keep = request.config.getoption("--brokers-keep")
    isolate = request.config.getini("brokers_isolate")
    if external is None:
        clusters = Clusters(keep=keep, isolate=isolate, **suite_choices(request.config))
    else:
        clusters = ExternalClusters(external, request.config, isolate=isolate)
        if keep:
            summary.warn_now(request.config, "--brokers-keep does not apply to an external cluster, which is restored")
    try:
        yield clusters
    finally:
        summary.add(request.config, *map(summary.kept, clusters.running))
        summary.add(request.config, *(f"external cluster: {action}" for action in clusters.undone))
        if clusters.has_failed_over_quickly:
            summary.add(request.config, summary.QUICK_FAILOVERS)
        clusters.close()


def _one_test(cluster: on_demand.Lifecycle, clusters: Clusters) -> Iterator[on_demand.Brokers]:
    """Yield the cluster to one test, and undo the test's changes afterwards."""
    require_sockets(unix=True)
    with stable_home():
        cluster.begin_test()
        cluster.is_in_test = True
        yield cluster.brokers
        cluster.is_in_test = False
        trouble = clusters.clean_up(cluster)
    if trouble:
        clusters.fail_teardown(f"the test left the cluster unable to recover:\n{visible_lines(trouble)}")


# --- the `certify` fixture


@pytest.fixture
def certify(
    request: pytest.FixtureRequest, _broker_clusters: Clusters, tmp_path_factory: pytest.TempPathFactory
) -> "on_demand.Certify":  # noqa: UP037
    """A `Certify` object, which takes a service through faults and counts its outputs.

    Call it as `certify("shop --bootstrap {bootstrap}", reads="orders", writes="invoices")`.
    """
    with suppress(pytest.FixtureLookupError):  # a plugin that was loaded before ours keeps its fixture of this name
        return cast("on_demand.Certify", request.getfixturevalue("certify"))
    require_trio()
    require_sockets(unix=True)
    accepted_by(request.node, {})  # refuses a finding of the service, which belongs in the call

    @contextmanager
    def new_cluster(shape: Mapping[str, Any]) -> Iterator[on_demand.Brokers]:
        with stable_home(), ExitStack() as stack:
            if not isinstance(_broker_clusters, ExternalClusters):
                with naming_the_marker(shape):
                    cluster, running = _broker_clusters.start(**shape)
                stack.enter_context(running)
            elif not (cluster := cluster_of(shape, _broker_clusters, uses_session=False)).is_in_test:
                test = _one_test(cluster, _broker_clusters)  # unless the test's `brokers` does that
                next(test)
                stack.callback(next, test, None)
            yield cluster.brokers

    return on_demand.Certify(
        request.node, shape_of(request.node.get_closest_marker("brokers"), {}), new_cluster, tmp_path_factory
    )


# --- the `zookeeper` fixture


@pytest.fixture(scope="session")
def _zookeeper_server(request: pytest.FixtureRequest) -> Iterator[ZooKeeper]:
    with ExitStack() as stack:
        given = request.config.getoption("--zookeeper")
        server = ZooKeeper(hosts=given, external=True) if given else stack.enter_context(zookeeper_server())
        yield server if monkey_patcher() else stack.enter_context(server.behind_proxy())


@pytest.fixture(scope="session")
def _zookeeper_ensembles() -> Iterator[Callable[[int, int], ZooKeeper]]:
    """A function that returns the shared ensemble with a number of voters and observers."""
    with ExitStack() as stack:
        yield cache(lambda voters, observers: stack.enter_context(zookeeper_ensemble(voters, observers)))


@pytest.fixture
def zookeeper(request: pytest.FixtureRequest, _zookeeper_server: ZooKeeper) -> Iterator[ZooKeeper]:
    """A running ZooKeeper-compatible service without brokers, as a `ZooKeeper` object: `KazooClient(zookeeper.hosts)`.

    Each test gets its own empty chroot, and its faults are undone afterwards. The service is a single server, or with
    `@pytest.mark.brokers(coordination=3)` an ensemble whose members can be killed and paused. With
    `pytest --zookeeper HOSTS`, an existing ensemble is used instead.
    """
    service = _zookeeper_server
    accepted = request.node.stash[ACCEPTED] = accepted_by(request.node, request.getfixturevalue("brokers_arguments"))
    if not service.external or service.hosts != service.direct_hosts:
        require_sockets(unix=False)  # a suite may allow only the host of its own ensemble
    shape = shape_of(request.node.get_closest_marker("brokers"), request.getfixturevalue("brokers_arguments"))
    if not service.external and {"coordination", "observers"} & shape.keys():
        service = request.getfixturevalue("_zookeeper_ensembles")(*members_of(shape))
    leaks: list[str] = []
    with service.for_test(leaks.append) as own:
        request.node.stash[ZOOKEEPER_IN_USE] = own
        yield own
    if leaks and "outside-chroot" not in accepted:
        summary.fail_teardown(request.config, visible_lines(f"{leaks[0]}\n{on_demand.how_to_accept('outside-chroot')}"))


@pytest.fixture(scope="session")
def session_zookeeper(request: pytest.FixtureRequest, brokers_arguments: Mapping[str, Any]) -> Iterator[ZooKeeper]:
    """A `ZooKeeper` object for session-scoped fixtures. Its znodes stay between tests, and its faults are undone.

    It is another service than that of `zookeeper`, and has no chroot. It is an ensemble if `brokers_arguments` has
    `coordination`. With `pytest --zookeeper HOSTS`, it is one chroot of that ensemble.
    """
    with ExitStack() as stack:
        given = request.config.getoption("--zookeeper")
        if not given:
            require_sockets(unix=False)
        if not given and {"coordination", "observers"} & brokers_arguments.keys():
            service = stack.enter_context(zookeeper_ensemble(*members_of(brokers_arguments)))
        else:
            service = ZooKeeper(hosts=given, external=True) if given else stack.enter_context(zookeeper_server())
            service = service if monkey_patcher() else stack.enter_context(service.behind_proxy())
            service = stack.enter_context(service.for_test()) if given else service
        request.session.stash[_SESSION_ZOOKEEPER] = service
        yield service


@pytest.fixture(autouse=True)
def _session_zookeeper_healed(request: pytest.FixtureRequest) -> Iterator[None]:
    service = _session_value(request, "session_zookeeper", _SESSION_ZOOKEEPER)
    if service is None and "session_zookeeper" in request.fixturenames:
        service = request.getfixturevalue("session_zookeeper")  # a suite's own fixture may return one of our servers
    if not isinstance(service, ZooKeeper):
        yield
        return
    request.node.stash[ZOOKEEPER_IN_USE] = service
    request.node.stash[ACCEPTED] = accepted_by(request.node, request.getfixturevalue("brokers_arguments"))
    service._begin_report()
    yield
    if not monkey_patcher():
        service.heal()
