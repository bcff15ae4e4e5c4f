"""An ensemble that mixes Apache ZooKeeper with the coordination server, and migrates both ways under load."""

import threading
from pathlib import Path

import pytest
import trustme
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

from coordination.testing import apache
from coordination.testing.server import member_command

pytestmark = [pytest.mark.peers, pytest.mark.timeout(400)]


@pytest.fixture
def tls(tmp_path: Path) -> dict[str, str]:
    """Return the settings that enable TLS between the members of an ensemble."""
    authority = trustme.CA()
    identity = authority.issue_cert("127.0.0.1")
    key = serialization.load_pem_private_key(identity.private_key_pem.bytes(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    pkcs8 = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    chain = b"".join(each.bytes() for each in identity.cert_chain_pems)
    (tmp_path / "member.pem").write_bytes(key.private_bytes(*pkcs8) + chain)  # Java reads only PKCS#8 keys
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    stores = {"keyStore": "member.pem", "trustStore": "ca.pem"}
    return {"sslQuorum": "true"} | {f"ssl.quorum.{key}.location": str(tmp_path / name) for key, name in stores.items()}


@pytest.mark.parametrize("javas", [1, 2])
def test_members_of_both_programs_speak_tls_and_have_equal_digests(tls: dict[str, str], javas: int) -> None:
    if reason := apache.why_unavailable():
        pytest.skip(reason)
    programs = [apache.java_command] * javas + [member_command] * (3 - javas)
    with apache.ensemble(3, tick_time_ms=500, program=programs, settings={**tls, "digest.enabled": "true"}) as three:
        for _ in range(2):
            for member in three.members:
                writer = KazooClient(member.connect, timeout=20)
                writer.start(60)
                owned = writer.create("/owned-", b"x" * 300_000, ephemeral=True, sequence=True)
                writer.set(owned, b"y")
                writer.ensure_path("/a/b/c")
                writer.stop()
                writer.close()
            three.leader().restart()
        for member in three.members:
            assert "zk_digest_mismatches_count\t0" in apache.ask(member.port, "mntr")


def children(member: apache.Member) -> set[str]:
    reader = KazooClient(member.connect, timeout=20)
    reader.start(60)
    try:
        reader.sync("/moved")
        return set(reader.get_children("/moved"))
    finally:
        reader.stop()
        reader.close()


def test_an_ensemble_migrates_both_ways_without_a_lost_write(zoo: apache.Ensemble) -> None:
    acknowledged: set[str] = set()
    done = threading.Event()
    writer = KazooClient(zoo.connect, timeout=20)
    writer.start(60)
    writer.create("/moved")

    def write() -> None:
        number = 0
        while not done.is_set():
            number += 1
            try:
                acknowledged.add(writer.create(f"/moved/{number}").rpartition("/")[2])
            except KazooException:
                done.wait(0.05)  # briefly disconnected; the outcome of this write is unknown

    thread = threading.Thread(target=write)
    thread.start()
    try:
        for program in (member_command, apache.java_command):
            for member in sorted(zoo.members, key=lambda each: each.mode() == "leader"):
                member.replace(program)
            assert sorted(member.mode() for member in zoo.members) == ["follower", "follower", "leader"]
    finally:
        done.set()
        thread.join()
        writer.stop()
        writer.close()
    assert len(acknowledged) > 100
    trees = [children(member) for member in zoo.members]
    assert acknowledged <= trees[0]
    assert trees[0] == trees[1] == trees[2]
