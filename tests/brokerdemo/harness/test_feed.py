"""A feed is read from a file, written to a topic, and read back."""

import pytest

from brokerdemo.client import admin
from brokerdemo.errors import ClusterError
from brokerdemo.external.commands import parse_bootstrap
from brokerdemo.harness.feed import Feed
from brokerdemo.harness.topic_reader import committed_offsets, committed_records


@pytest.mark.brokers(n=1, topics={})
async def test_a_feed_is_written_and_read_back(brokers, tmp_path):
    (tmp_path / "orders.txt").write_text('anna:{"id": {n}}\r\n\r\nk{n}:é', encoding="utf-16")
    await brokers.aio.create_topic("orders", partitions=1, rf=1)
    addresses = parse_bootstrap(brokers.aio.bootstrap)
    await Feed.read(tmp_path / "orders.txt", ":").write(addresses, "orders", records=3)
    assert [(record.key, record.value) for record in await committed_records(addresses, "orders")] == [
        (b"anna", b'{"id": 100001}'),
        (b"k100002", "é".encode()),
        (b"anna", b'{"id": 100003}'),
    ]
    assert await committed_offsets(addresses, "billing") == {}
    async with admin.connected(addresses) as client:
        await client.commit("billing", {("orders", 0): 2})
    assert await committed_offsets(addresses, "billing") == {("orders", 0): 2}


@pytest.mark.parametrize(("text", "error"), [("a:1\nb\n", "orders.txt:2: has no ':'"), ("\n", "has no records")])
def test_an_unusable_file_is_rejected(tmp_path, text, error):
    (tmp_path / "orders.txt").write_text(text)
    with pytest.raises(ClusterError, match=error):
        Feed.read(tmp_path / "orders.txt", ":")
