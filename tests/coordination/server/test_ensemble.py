"""Three server processes as one ensemble: what its clients see while members die and come back."""

import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

from coordination.testing import apache, ephemeral_owner
from coordination.testing.server import member_command

TIMEOUT_S = 30.0


SUPER = ("digest", "super:test")
SUPER_DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="  # its password is `test`


@pytest.fixture(scope="module")
def three() -> Iterator[apache.Ensemble]:
    with apache.ensemble(3, tick_time_ms=500, program=member_command) as ensemble:
        yield ensemble


@contextmanager
def client(member: apache.Member, resumed: ephemeral_owner.EphemeralOwner | None = None) -> Iterator[KazooClient]:
    """A client of one member; `resumed`: the client whose session it takes over."""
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
        held.kill()  # its session lives on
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
    """The client of a survivor writes on. What it was told is there, on every member."""
    leader = three.leader()
    survivor = next(member for member in three.members if member is not leader)
    acknowledged = set()
    with client(survivor) as writer:
        writer.create("/kept")
        for number in range(200):
            if number == 50:
                leader.kill()
            try:
                acknowledged.add(writer.retry(writer.create, f"/kept/{number}").rpartition("/")[2])
            except KazooException:
                pass  # it may have happened or not
    assert len(acknowledged) > 150
    leader.restart()
    for member in three.members:
        with client(member) as reader:
            reader.sync("/kept")
            assert acknowledged <= set(reader.get_children("/kept"))


def test_a_member_is_removed_and_added_while_clients_write(stores: Path) -> None:
    """With TLS between the members, and digests of their trees."""
    settings = {"reconfigEnabled": "true", "DigestAuthenticationProvider.superDigest": SUPER_DIGEST}
    settings |= {"sslQuorum": "true", "ssl.quorum.keyStore.location": str(stores / "server.pem")}
    settings |= {"ssl.quorum.trustStore.location": str(stores / "ca.pem"), "digest.enabled": "true"}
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
            assert reader.get("/zookeeper/config")[0].decode() == added
            assert {"with-two", "with-three-again"} <= set(reader.get_children("/"))
