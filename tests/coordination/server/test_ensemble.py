"""An ensemble of real server processes: what its clients see while members crash and restart."""

import shutil
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

from coordination.server.client_listeners import PortTakenError, listen
from coordination.testing import apache, ephemeral_owner
from coordination.testing.server import member_command

pytestmark = pytest.mark.processes

TIMEOUT_S = 30.0


SUPER = ("digest", "super:test")
SUPER_DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="  # its password is `test`


@pytest.fixture(scope="module")
def three() -> Iterator[apache.Ensemble]:
    with apache.ensemble(3, tick_time_ms=500, program=member_command) as ensemble:
        yield ensemble


@contextmanager
def client(member: apache.Member, resumed: ephemeral_owner.EphemeralOwner | None = None) -> Iterator[KazooClient]:
    """Connect a client to one member. If `resumed` is given, the client takes over that process's session."""
    session = None if resumed is None else (resumed.session_id, resumed.password.reveal())
    found = KazooClient(member.connect, timeout=20, client_id=session)
    found.start(TIMEOUT_S)
    try:
        yield found
    finally:
        found.stop()
        found.close()


def test_one_leads_and_two_follow(three: apache.Ensemble) -> None:
    assert sorted(member.mode() for member in three.members) == ["follower", "follower", "leader"]
    assert [apache.ask(member.port, "isro") for member in three.members] == ["rw"] * 3
    assert "server.1=127.0.0.1:" in apache.ask(three.members[0].port, "conf")


def test_a_write_anywhere_is_read_everywhere_after_a_sync(three: apache.Ensemble) -> None:
    with ExitStack() as stack:
        clients = [stack.enter_context(client(member)) for member in three.members]
        for writer in clients:
            path = writer.create("/x-", b"1", sequence=True)
            for reader in clients:
                reader.sync("/")
                assert reader.get(path)[0] == b"1"


def test_a_session_moves_with_its_ephemerals(three: apache.Ensemble) -> None:
    first, second, third = three.members
    gone = threading.Event()
    with ephemeral_owner.start(first.connect, "/moved", session_timeout_ms=20_000) as held, client(third) as watcher:
        held.kill()  # its session stays alive
        watcher.sync("/")
        assert watcher.exists("/moved", lambda event: gone.set())
        with client(second, held) as moved:
            assert moved.client_id[0] == held.session_id
            assert moved.exists("/moved").ephemeralOwner == held.session_id
            assert not gone.is_set()
        assert gone.wait(TIMEOUT_S)


def test_a_session_expires_on_every_member(three: apache.Ensemble) -> None:
    first, second, third = three.members
    gone = threading.Event()
    with ephemeral_owner.start(first.connect, "/expires", session_timeout_ms=1000) as held, client(second) as watcher:
        watcher.sync("/")
        assert watcher.exists("/expires", lambda event: gone.set())
        held.kill()
        assert gone.wait(TIMEOUT_S)
        with client(third, held) as late:
            assert late.client_id[0] != held.session_id


def test_no_acknowledged_write_is_lost_when_the_leader_dies(three: apache.Ensemble) -> None:
    """A follower's client keeps writing during the failover. Every acknowledged write must be on every member."""
    leader = three.leader()
    survivor = next(member for member in three.members if member is not leader)
    acknowledged = set()
    with client(survivor) as writer:
        writer.create("/kept")
        for number in range(80):
            if number == 20:
                leader.kill()
            try:
                acknowledged.add(writer.retry(writer.create, f"/kept/{number}").rpartition("/")[2])
            except KazooException:
                pass  # the outcome of this write is unknown
    assert len(acknowledged) > 60
    leader.restart()
    for member in three.members:
        with client(member) as reader:
            reader.sync("/kept")
            assert acknowledged <= set(reader.get_children("/kept"))


@pytest.mark.long
def test_a_member_is_removed_and_added_while_clients_write(stores: Path) -> None:
    """The members use TLS and tree digests. With standaloneEnabled=false, the ensemble can shrink to one voter."""
    settings = {"reconfigEnabled": "true", "DigestAuthenticationProvider.superDigest": SUPER_DIGEST}
    settings |= {"sslQuorum": "true", "ssl.quorum.keyStore.location": str(stores / "server.pem")}
    settings |= {"ssl.quorum.trustStore.location": str(stores / "ca.pem"), "digest.enabled": "true"}
    settings |= {"standaloneEnabled": "false"}
    with apache.ensemble(3, tick_time_ms=500, settings=settings, program=member_command) as ensemble:
        staying = ensemble.leader()
        leaving = next(member for member in ensemble.members if member is not staying)
        number = ensemble.members.index(leaving) + 1
        with client(staying) as admin:
            admin.add_auth(*SUPER)
            text = admin.get("/zookeeper/config")[0].decode()
            line = next(line for line in text.splitlines() if line.startswith(f"server.{number}="))
            removed = admin.reconfig(None, str(number), None)[0].decode()
            assert line not in removed
            assert admin.create("/with-two")
            added = admin.reconfig(f"{line};{leaving.port}", None, None)[0].decode()
            assert f"{line};0.0.0.0:{leaving.port}" in added
            assert admin.create("/with-three-again")
        for member in ensemble.members:
            assert "dynamicConfigFile=" in member.config.read_text()
            assert "zk_digest_mismatches_count\t0" in apache.ask(member.port, "mntr")
        ensemble.restart()
        with client(leaving) as reader:
            # A bare port has not widened the member's `clientPortAddress`.
            assert reader.get("/zookeeper/config")[0].decode() == added.replace(";0.0.0.0:", ";127.0.0.1:")
            assert {"with-two", "with-three-again"} <= set(reader.get_children("/"))
        leader = ensemble.leader()
        followers = {str(id_): member for id_, member in enumerate(ensemble.members, 1) if member is not leader}
        with client(leader) as admin:
            admin.add_auth(*SUPER)
            admin.reconfig(None, ",".join(followers), None)
            for follower in followers.values():
                follower.kill()
            assert admin.create("/alone")


def await_line(member: apache.Member, event: str) -> None:
    for _ in range(int(TIMEOUT_S / 0.05)):
        if f'"{event}"' in member.output.read_text():
            return
        assert not member.ended_within(0.05)
    pytest.fail(f"no {event} in {member.output.read_text()}")


def members_at(home: Path, hosts: list[str], ids: list[int], settings: dict[str, str]) -> list[apache.Member]:
    """Create members without starting them. Each sees its own ports in the line for its id, as in containers."""
    ports = apache.free_ports(3 * len(hosts))
    addresses = [f"{host}:{ports[3 * n + 1]}:{ports[3 * n + 2]}" for n, host in enumerate(hosts)]
    members = []
    for n, my_id in enumerate(ids):
        lines = addresses.copy()
        lines[n], lines[my_id - 1] = lines[my_id - 1], lines[n]
        own = {f"server.{id_}": line for id_, line in enumerate(lines, 1)}
        own |= {"tickTime": "500", "initLimit": "40", "syncLimit": "40", "clientPortAddress": "127.0.0.1", **settings}
        members.append(apache.Member(home / str(n), ports[3 * n], own, my_id, member_command))
    return members


@pytest.mark.long
def test_a_member_with_an_emptied_disk_does_not_vote(tmp_path: Path) -> None:
    """Members 1 and 2 store a large value, then 2 loses its disk. It must not elect 3, which lacks the value."""
    host = "[::1]" if socket.has_dualstack_ipv6() and can_listen("::1") else "127.0.0.1"
    settings = {"db.autocreate": "false", "jute.maxbuffer": "10000000", "quorumListenOnAllIPs": "true"}
    first, second, third = members = members_at(tmp_path, [host] * 3, [1, 2, 3], settings)
    with ExitStack() as stack:
        for member in members:
            stack.callback(member.kill)
            (member.data_dir / "initialize").touch()
        apache.Ensemble([first, second]).serve()
        with client(first) as writer:
            writer.create("/paid", bytes(3_000_000))
        first.kill()
        second.kill()
        shutil.rmtree(second.data_dir / "version-2")
        second.start()
        third.start()
        await_line(second, "empty_database")
        await_line(third, "voted")
        assert not second.ended_within(0.5)  # longer than an election; a slow machine only weakens this check
        assert (second.mode(), third.mode()) == ("", "")
        first.start()
        second.await_ready()
        with client(second) as reader:
            assert len(reader.get("/paid")[0]) == 3_000_000


def can_listen(host: str) -> bool:
    try:
        listen(host, 0).close()
    except PortTakenError:
        return False
    return True


def test_the_log_names_a_duplicate_id_and_an_unresolvable_host(tmp_path: Path) -> None:
    members = members_at(tmp_path, ["127.0.0.1", "127.0.0.1", "empty..label"], [1, 1], {})
    with ExitStack() as stack:
        for member in members:
            stack.callback(member.kill)
            member.start()
        await_line(members[0], "duplicate_myid")
        await_line(members[0], "member_unresolved")
