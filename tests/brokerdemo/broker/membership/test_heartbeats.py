"""With `--like-kafka`, a session outlives its broker by nearly the whole timeout, because the broker pings often."""

import pytest

from coordination.client.kazoo_handler import KazooHandler


@pytest.mark.parametrize("like_kafka", [False, True])
async def test_only_a_broker_like_kafkas_pings_after_a_tenth_of_its_session_timeout(cluster, monkeypatch, like_kafka):
    schedule_ping, gaps_s = KazooHandler._ping_if_due, []

    def spy(handler):
        gaps_s.append(gap_s := schedule_ping(handler))
        return gap_s

    monkeypatch.setattr(KazooHandler, "_ping_if_due", spy)
    await cluster.up(1, like_kafka=like_kafka, session_timeout_ms=9000)
    assert (max(gaps_s[-3:]) <= 0.9) is like_kafka
