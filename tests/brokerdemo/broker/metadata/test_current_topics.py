"""The lookup that confirms a broker's cached topics, behind a slow link to the coordination service."""

import math
from types import SimpleNamespace

import pytest
import trio

from brokerdemo.broker.metadata.metadata_cache import CurrentTopics, MetadataCache, topic_id_bytes
from brokerdemo.broker.znodes import Topic
from coordination.storage.last_commit import last_commit
from tests.tables import case, cases


class SlowSession:
    """A session in which every topic exists with the id "current", and each request takes `round_trip_s`."""

    session_timeout_ms = 6000

    def __init__(self, round_trip_s: float) -> None:
        self._round_trip_s = round_trip_s
        self.version = self.reply_zxid = 0

    def has_delivered(self, zxid: int) -> bool:
        return zxid == self.reply_zxid

    async def sync(self, _path: str) -> None:
        await trio.sleep(self._round_trip_s)

    async def get(self, _path: str) -> tuple[bytes, SlowSession]:
        await trio.sleep(self._round_trip_s)
        return Topic("current").encode(), self


def topics_behind(round_trip_s: float, topic_ids: dict[str, str]) -> CurrentTopics:
    metadata = MetadataCache()
    for name, topic_id in topic_ids.items():
        metadata.put_topic(name, topic_id_bytes(topic_id), {})
    topics = CurrentTopics(metadata)
    topics.session = SlowSession(round_trip_s)
    return topics


@cases(
    case("some topics", count=100, is_confirmed=True, duration_s=2),
    case("many topics", count=1000, is_confirmed=True, duration_s=9),
    case("no response", count=6, round_trip_s=math.inf, is_confirmed=False, duration_s=6),
    round_trip_s=1,
)
async def test_a_lookup_fails_only_if_the_service_stops_responding(
    autojump_clock, count, round_trip_s, is_confirmed, duration_s
) -> None:
    names = {f"orders-{number}": "current" for number in range(count)}
    assert await topics_behind(round_trip_s, names).learn(names) == is_confirmed
    assert trio.current_time() == duration_s


async def test_an_outdated_topic_does_not_fail_the_requests_that_share_its_lookup(autojump_clock) -> None:
    topics, results = topics_behind(1, {"first": "current", "orders": "current", "recreated": "deleted"}), {}

    async def learn(name: str) -> None:
        results[name] = await topics.learn([name])

    async with trio.open_nursery() as nursery:
        for name in ("first", "orders", "recreated"):
            nursery.start_soon(learn, name)
            await trio.sleep(0.1)
    assert results == {"first": True, "orders": True, "recreated": False}


@pytest.mark.parametrize("is_caught_up", [True, False])
async def test_only_a_watch_without_news_replaces_the_read(autojump_clock, is_caught_up):
    topics = topics_behind(0.001, {"orders": "an earlier topic"})
    topics._metadata.topics["orders"].watch = SimpleNamespace(is_caught_up=is_caught_up)
    assert await topics.learn(["orders"]) == is_caught_up


async def test_a_reply_with_the_last_zxid_replaces_the_sync_until_the_server_restarts(monkeypatch):
    monkeypatch.setattr(last_commit, "_words", None)
    topics = topics_behind(0, {})
    await topics.sync(topics.session)
    assert not topics.is_synced, "no server shares its commits"
    last_commit.share()
    last_commit.count_start()
    await topics.sync(topics.session)
    last_commit.store(7)
    assert not topics.is_synced
    topics.session.reply_zxid = 7
    assert topics.is_synced
    last_commit.count_start()
    assert not topics.is_synced, "the new server may have given this zxid to another txn"
