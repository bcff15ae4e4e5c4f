"""The ZooKeeper-compatible server behind the pytest fixture `zookeeper`."""

import inspect
import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

lazy from kazoo.client import KazooClient
lazy from kazoo.exceptions import KazooException
lazy from kazoo.handlers.threading import KazooTimeoutError

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.harness.observation.idle_calls import expecting_await
lazy from brokerdemo.testing.harness.zookeeper.failure_report import explain
lazy from brokerdemo.testing.harness.zookeeper.faults import Injector, LastingFault, SelectedZooKeeperRequest
lazy from brokerdemo.testing.harness.zookeeper.members import Members, poll, poll_async, running
lazy from coordination import connect_string
lazy from coordination.properties import is_loopback
lazy from coordination.testing.server import serve

_INJECTORS: dict[tuple[int, str], Injector] = {}
"""The running proxies, by pid and address. They are kept here so that a `ZooKeeper` is plain data."""


@dataclass(slots=True)
class ZooKeeper:
    """A ZooKeeper-compatible service, as provided by the `zookeeper` fixture: its address, and faults to inject.

    The methods work in synchronous, asyncio and trio tests, and with clients in any process that use the proxy. The
    object can be pickled, but only the test's own process can inject faults.

    The methods that concern a member need `@pytest.mark.brokers(coordination=N)`. Their `target` is a member's id,
    `"leader"`, `"follower"`, `"observer"`, `"dead"`, `"all"`, or a client, which stands for its current member.
    A method that waits blocks the event loop of an async test. To wait for another task, use `until_async`.
    """

    hosts: str
    """The connect string for any ZooKeeper client. It ends with the test's chroot.

    It equals `proxy_hosts`, unless the service is on another host: a client in a container could not reach the proxy.
    """
    external: bool = False
    """True if the service is an existing ensemble, given with `pytest --zookeeper`."""
    _tests: int = 0
    direct_hosts: str = ""
    """The connect string without the proxy, for clients that no fault may affect."""
    proxy_hosts: str = ""
    """The connect string of the proxy on the loopback interface. Faults affect only its clients."""
    _log: str = field(default="", repr=False, compare=False)
    """The path of the log, if this is a single server that the fixture has started."""
    _outside: dict[str, int] = field(default_factory=dict, repr=False, compare=False)
    """The last zxid that has changed each znode outside the tests' chroots."""

    def __post_init__(self) -> None:
        self.direct_hosts, self.proxy_hosts = self.direct_hosts or self.hosts, self.proxy_hosts or self.hosts

    def on(self, request: str, *, path: str = "", nth: int = 1, times: int = 1) -> SelectedZooKeeperRequest:
        """Select a ZooKeeper request for a fault. Call a method of the result to choose the fault.

        For example: `with zookeeper.on("create", path="/locks/*").drop_reply(): ...`. Matching requests are counted
        from the start of the block. A fault that follows a write counts only the writes that succeed. The block raises
        `NotStruck` if the fault was never triggered.

        Args:
            request: `create`, `delete`, `setData`, `multi`, `exists`, `getData`, `getChildren`, `addWatch` or
                `removeWatches`. A multi also matches the name of each of its operations.
            path: Match only requests for this path, without the chroot. `*` stands for any text.
            nth: The first matching request that triggers the fault, counting from 1.
            times: The number of consecutive matching requests that trigger it.
        """
        return SelectedZooKeeperRequest(self._require_injector(), request, path, nth, times)

    def expire(self, client: object = None) -> None:
        """Expire a session on the server, and return once its ephemeral znodes are deleted.

        Args:
            client: A client of kazoo or `coordination`, or a session id. The default is every session of this test.

        Raises:
            ValueError: The proxy knows no such session, or it has ended.
        """
        self._require_injector().interrupt(client, expire=True)

    def disconnect(self, client: object = None) -> None:
        """Close the connection of a session, which stays alive. `client` and the errors are those of `expire`."""
        self._require_injector().interrupt(client, expire=False)

    def cut(self, client: object = None) -> LastingFault[int | None]:
        """Return a context manager that cuts a client off from all members, as a network partition does.

        The client gets neither a reply nor an error, and its session expires if the block outlasts its timeout.

        Args:
            client: A client or a session id, as for `expire`. By default all clients are cut off, including new ones.
        """
        if isinstance(client, str):
            raise ValueError(f"cut({client!r}): only a client can be cut off; to silence a member, use `paused`")
        injector = self._require_injector()
        return LastingFault(lambda: injector.cut(client), injector.heal, "cut")

    def kill(self, target: object, *, lose_disk: bool = False) -> int:
        """Kill one member with SIGKILL, and return its id. Use `leader` to wait for the election.

        With `lose_disk`, its data is deleted too.
        """
        (member,) = self.kill_together(self._select_one(target), lose_disk=lose_disk)
        return member

    def kill_together(self, *targets: object, lose_disk: bool = False) -> tuple[int, ...]:
        """Kill several members, and return their ids. Without `"leader", "follower"`, three members have no quorum."""
        if not targets:
            raise ValueError("kill_together() needs targets, such as 'leader', 'follower' or 'all'")
        members = self._select(*targets)
        self._require_members().kill(members, lose_disk=lose_disk)
        return tuple(members)

    def pause(self, target: object) -> int:
        """Pause one member with SIGSTOP, and return its id. Its connections stay open, but it stops responding."""
        member = self._select_one(target)
        self._require_members().pause(member)
        return member

    def resume(self, target: object) -> None:
        """Resume a paused member, given its id or `"all"`. If there is a quorum, wait until the ensemble serves."""
        if isinstance(target, str) and target.endswith(("leader", "follower", "observer")):
            raise ValueError(f"resume({target!r}): a paused member has no role; use the id that `pause` has returned")
        self._require_members().resume(self._select(target))
        self._restore_chroot()

    def paused(self, target: object) -> LastingFault[int]:
        """Return a context manager that pauses one member on entry, yields its id, and resumes it on exit."""
        return LastingFault(lambda: self.pause(target), self.resume, "paused")

    def restart(self, target: object, *, clean: bool = False) -> None:
        """Restart running members or start dead ones. If there is a quorum, wait until they serve.

        With `clean`, they start without their data. `restart("all", clean=True)` leaves only an empty chroot, and as
        ZooKeeper does, the members then reject each client that has seen a later zxid than theirs.
        """
        self._require_members().revive(list(self.kill_together(target, lose_disk=clean)))
        self._restore_chroot()

    def _restore_chroot(self) -> None:
        """Create the test's chroot again after a loss of data, so that new clients find an empty tree."""
        injector = self._require_injector()
        members = injector.members
        if not injector.chroot or not members:
            return
        if members.has_lost_data and members.has_quorum:
            with _connected(members.responsive_hosts(), randomize_hosts=False) as client:
                client.ensure_path(injector.chroot)
            members.has_lost_data = False

    def heal(self) -> None:
        """End all cuts and pauses, start the dead members, and wait until every member serves."""
        injector = self._require_injector()
        injector.heal()
        if injector.members:
            injector.members.revive(self._select("all"))
            self._restore_chroot()

    def members(self) -> dict[int, str]:
        """Return each member's state by id: its role, or else `looking`, `read-only`, `paused` or `dead`."""
        return self._require_members().states()

    def leader(self, *, within: str = "10s") -> int:
        """Wait until the ensemble has a leader, and return its id. Raise `NotInTime` if `within` expires."""
        __tracebackhide__ = True
        return self._require_members().leader(within)

    def member_of(self, client: object, *, within: str = "10s") -> int:
        """Wait until a client is connected, and return the id of its member. Raise `NotInTime` if `within` expires."""
        __tracebackhide__ = True
        members, injector = self._require_members(), self._require_injector()
        what = f"{client!r} to be connected to zookeeper.hosts"
        return poll(lambda: members.at_port(injector.server_port_of(client)), what, within, members)

    def until(self, holds: Callable[[], object], what: str = "the condition", *, within: str = "10s") -> None:
        """Wait until `holds` returns a true value. Raise `NotInTime`, which names `what`, if `within` expires."""
        __tracebackhide__ = True
        _check_is_function(holds)
        if inspect.iscoroutine(result := poll(holds, what, within, self._require_injector().members)):
            result.close()
            raise TypeError("the condition of zookeeper.until is async: await zookeeper.until_async(...) instead")

    @expecting_await
    async def until_async(
        self, holds: Callable[[], object], what: str = "the condition", *, within: str = "10s"
    ) -> None:
        """Wait as `until` does, while the other tasks of a trio or asyncio test run. `holds` may be async."""
        __tracebackhide__ = True
        _check_is_function(holds)
        await poll_async(holds, what, within, self._require_injector().members)

    def _select(self, *targets: object) -> list[int]:
        chosen: list[int] = []
        for target in targets:
            if isinstance(target, list | tuple):  # such as the result of `kill_together`
                chosen += self._select(*target)
            elif hasattr(target, "client_id") or hasattr(target, "session_id"):
                chosen.append(self.member_of(target))
            else:
                chosen += self._require_members().select(target, chosen)
        return list(dict.fromkeys(chosen))

    def _select_one(self, target: object) -> int:
        if len(members := self._select(target)) != 1:
            raise ValueError(f"{target!r} is not a single member: use `kill_together`, or pause them one by one")
        return members[0]

    def _require_members(self) -> Members:
        if self.external:  # the plugin skips the test
            raise ClusterError(Code.SCENARIO_BROKEN, "the members of an ensemble given with --zookeeper take no faults")
        if (members := self._require_injector().members) is None:
            do = "mark the test with @pytest.mark.brokers(coordination=3), or coordination=1 for a single server"
            raise ClusterError(Code.USAGE, "this test has no ensemble whose members it can control", "", do)
        return members

    @property
    def _injector_key(self) -> tuple[int, str]:
        return os.getpid(), self.proxy_hosts.partition("/")[0]

    def _require_injector(self) -> Injector:
        if self._injector_key not in _INJECTORS:
            raise RuntimeError(
                "ZooKeeper faults need the `zookeeper` fixture, in the test's own process, without gevent or eventlet"
            )
        return _INJECTORS[self._injector_key]

    @contextmanager
    def behind_proxy(self) -> Iterator[ZooKeeper]:
        """Start a proxy in a thread, and yield a `ZooKeeper` that can inject faults."""
        is_local = all(is_loopback(host) for host, _port in connect_string.parse(self.hosts).addresses)
        with Injector(self.hosts) as injector:
            proxied = replace(self, hosts=injector.hosts if is_local else self.hosts, proxy_hosts=injector.hosts)
            injector.logs = {"server": Path(self._log)} if self._log else {}
            _INJECTORS[proxied._injector_key] = injector
            try:
                yield proxied
            finally:
                del _INJECTORS[proxied._injector_key]

    @contextmanager
    def for_test(self, on_leak: Callable[[str], None] = lambda text: None) -> Iterator[ZooKeeper]:
        """Create a chroot for one test, and yield a `ZooKeeper` that points to it.

        Afterwards the chroot is deleted as far as possible. ACLs or a client that is still writing may leave znodes
        behind, but no later test sees them. `on_leak` is called if the test has changed znodes outside its chroot.
        """
        with _connected(self.direct_hosts) as client:
            self._tests += 1
            root = client.create(f"/pytest-{os.getpid()}-{self._tests}-", sequence=True)  # pids repeat across runs
            if injector := _INJECTORS.get(self._injector_key):
                injector.begin_test(client.chroot + root)
                if injector.members:
                    client.stop()  # it would log each of the test's faults, and could lose its session
            yield replace(
                self,
                hosts=self.hosts + root,
                direct_hosts=self.direct_hosts + root,
                proxy_hosts=self.proxy_hosts + root,
            )
            if injector:
                self.heal()
                if injector.members:
                    client.start()
            for deletion in [client.delete_async(path) for path in reversed(_tree(client, [root]))]:
                deletion.wait()
            if not self.external and (changed := self._changes_outside_chroots(client)):
                on_leak(
                    f"a client has dropped the chroot of zookeeper.hosts, so later tests see its znodes: {changed[0]}; "
                    "give it the chroot as its path or namespace, or share a server on purpose with `session_zookeeper`"
                )

    def _changes_outside_chroots(self, client: Any) -> list[str]:
        """Return the znodes outside the tests' chroots that were created or changed since the last call."""
        # A znode that a test's ACL hides from this check is hidden from later tests too.
        names, zxids = [], {}
        with suppress(KazooException):
            names = [name for name in client.get_children("/") if not name.startswith("pytest-")]
        for path in _tree(client, [f"/{name}" for name in names if name != "zookeeper"]):
            with suppress(KazooException):
                if stat := client.exists(path):
                    zxids[path] = stat.mzxid
        changed = sorted(path for path, _ in zxids.items() - self._outside.items())
        self._outside.clear()
        self._outside.update(zxids)
        return changed

    def _begin_report(self) -> None:
        """Forget the faults and requests of earlier tests."""
        if injector := _INJECTORS.get(self._injector_key):
            injector.recent.clear()

    def _explain(self, test: str, failure: str, reports: Path) -> str:
        """Save and return the report of a failed test. Return "" if there is no proxy, as with gevent."""
        if (injector := _INJECTORS.get(self._injector_key)) is None:
            return ""
        return explain(injector, test, failure, reports)


def _check_is_function(holds: object) -> None:
    if not callable(holds):
        raise TypeError(f"until({holds!r}): the condition must be a function, as in `lambda: client.connected`")


@contextmanager
def _connected(hosts: str, **options: Any) -> Iterator[Any]:
    """Yield a started kazoo client. Raise ClusterError if it cannot connect."""
    client: Any = KazooClient(hosts, **options)  # type: ignore[no-untyped-call]
    try:
        client.start()
    except KazooTimeoutError:
        why = "it is down, or clients that earlier tests did not stop have used up its maxClientCnxns"
        do = "check the address, and call stop() on each client at the end of its test"
        raise ClusterError(Code.NOT_FOUND, f"ZooKeeper at {hosts} accepts no connection", why, do) from None
    try:
        yield client
    finally:
        client.stop()
        client.close()


def _tree(client: Any, roots: list[str]) -> list[str]:
    """Return these paths and their descendants, parents first."""
    paths = list(roots)
    for path in paths:  # one pass, so that a client that keeps writing cannot delay the end
        with suppress(KazooException):
            paths += [f"{path}/{child}" for child in client.get_children(path)]
    return paths


@contextmanager
def zookeeper_server(port: int = 0) -> Iterator[ZooKeeper]:
    """Start an in-memory coordination server, by default on a free port.

    It has no connection limit, because tests leak clients.
    """
    with tempfile.NamedTemporaryFile("w", suffix=".properties") as properties:
        print("maxClientCnxns=0", "4lw.commands.whitelist=*", sep="\n", file=properties, flush=True)
        with serve(options=["--props", properties.name], port=port) as server:
            yield ZooKeeper(server.connect, _log=str(server.output))


@contextmanager
def zookeeper_ensemble(voters: int, observers: int = 0) -> Iterator[ZooKeeper]:
    """Start an ensemble behind a proxy. Its members store their data on disk, so that they can be restarted."""
    with running(voters, observers) as (hosts, members), ZooKeeper(hosts).behind_proxy() as proxied:
        proxied._require_injector().control(members)
        yield proxied
