"""The diagram in the report of a failed `zookeeper` test."""

import re

from kazoo.client import KazooClient


def test_polling_is_folded_and_an_expiry_is_not_misdated(zookeeper) -> None:
    client = KazooClient(zookeeper.hosts)
    client.start()
    try:
        for path in ("/a", "/b"):
            for _ in range(30):
                client.exists("/a")
                client.exists("/b")
            client.create(path)
        session = client.client_id
        zookeeper.expire(client)
        zookeeper.until(lambda: client.client_id not in (None, session))
    finally:
        client.stop()
        client.close()
    injector = zookeeper._require_injector()
    rows = [re.sub(r" in [\d.]+ s", "", row.text) for row in injector.recent.messages(injector.chroot)]
    assert rows[:10] == [
        "has begun",
        "exists / -> ok",  # kazoo checks its chroot
        "exists /a -> NoNode (30 times)",
        "exists /b -> NoNode (30 times)",
        "create /a -> ok",
        "exists /a -> ok (30 times)",
        "exists /b -> NoNode (30 times)",
        "create /b -> ok",
        "expire session 1",
        "learns that it expired earlier",
    ]


def test_a_failed_multi_shows_the_error_of_its_operation(zookeeper) -> None:
    client = KazooClient(zookeeper.hosts)
    client.start()
    try:
        with client.transaction() as multi:
            multi.create("/a")
            multi.delete("/b")
    finally:
        client.stop()
        client.close()
    injector = zookeeper._require_injector()
    assert "create /a + delete /b -> NoNode" in [row.text for row in injector.recent.messages(injector.chroot)]
