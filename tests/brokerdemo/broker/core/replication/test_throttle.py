"""The rate limiter, the turns of throttled partitions, and rates as people write them."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.broker.core.replication.throttle import TURN_MAX, Limit, RateLimiter, ThrottledPartitions
from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.broker.settings.model import TOPIC
from brokerdemo.broker.settings.rates import parse_rate

SLOW, FAST = (Limit("move", 1000),), (Limit("move", 1_000_000),)
A, B, C = ((b"t", number) for number in range(3))


@given(
    rate=st.integers(100, 10**9),
    batch_bytes=st.integers(70, 2_000_000),
    delays_s=st.lists(st.floats(0, 0.1), min_size=1, max_size=50),
)
def test_a_copy_is_never_faster_than_its_rate_and_makes_up_for_a_delay(rate, batch_bytes, delays_s):
    limiter, limits, now_s, sent_bytes = RateLimiter(), (Limit("move", rate),), 0.0, 0
    for delay_s in delays_s:
        allowed_bytes = limiter.allowance(limits, now_s)
        assert allowed_bytes > 0
        limiter.record(limits, size_bytes := max(1, allowed_bytes // batch_bytes) * batch_bytes, now_s)
        sent_bytes += size_bytes
        now_s += max(delay_s, limiter.wait_s(limits, now_s) + 1e-6)
        assert now_s >= sent_bytes / rate
    if size_bytes / rate >= max(delays_s):
        assert now_s == pytest.approx(sent_bytes / rate, abs=1e-3)


def test_a_copy_catches_up_after_a_short_stall_but_idle_time_earns_no_burst():
    limiter = RateLimiter()
    limiter.record(SLOW, 1000, 0)
    limiter.record(SLOW, 1000, 1.2)
    assert limiter.wait_s(SLOW, 1.2) == pytest.approx(0.8)
    limiter.record(SLOW, 1000, 60)
    assert (limiter.wait_s(SLOW, 60), limiter.allowance(SLOW, 60.9)) == (1, 0)


def test_the_strictest_limit_applies_and_others_are_not_affected():
    limiter = RateLimiter()
    assert limiter.allowance(SLOW + FAST, 0) == limiter.allowance(SLOW, 0) < limiter.allowance(FAST, 0)
    limiter.record(SLOW, 5000, 0)
    assert (limiter.wait_s(SLOW + FAST, 0), limiter.wait_s(FAST, 0)) == (5, 0)


def test_partitions_take_turns_when_both_brokers_have_paid():
    waiting = ThrottledPartitions(RateLimiter(), lambda _: SLOW)
    for key in (A, B, C):
        waiting.throttled(key, 0, 0.2, 0, is_behind=True)
    assert (waiting.take_turns(0.1), waiting.next_check_s(0.1)) == ([], 0.2)
    assert waiting.take_turns(0.2) == [A, B, C]
    assert waiting.take_turns(0.3) == [], "the leader has not responded yet"
    waiting.throttled(A, 500, 0, 1, is_behind=True)
    waiting.throttled(B, 500, 0, 1, is_behind=False)
    assert waiting.take_turns(1.9) == []
    assert waiting.take_turns(2) == [B, C, A]
    for key in (A, B, C):
        waiting.discard(key)
    assert waiting.next_check_s(2) == math.inf


def test_a_slow_move_holds_up_no_faster_one_and_a_new_rate_applies_at_once():
    limits = {A: SLOW} | {(b"u", number): FAST for number in range(100)}
    waiting = ThrottledPartitions(RateLimiter(), limits.__getitem__)
    for key in limits:
        waiting.throttled(key, 1_000_000 if key == A else 0, 0, 0, is_behind=True)
    assert waiting.take_turns(0) == list(limits)[1 : TURN_MAX + 1]
    limits[A] = FAST
    assert waiting.take_turns(0) == [A]


@pytest.mark.parametrize(
    ("rate", "texts"),
    [
        (10_000_000, ["10MB/s", "10 MB/s", "10MB", "10MBps", "10MB/sec", "10000000", "80Mbit/s", "80Mbps", "0.01GB/s"]),
        (500_000, ["500kB/s", "500KB/s", "0.5MB/s", "500 kbytes/s"]),
        (1_572_864, ["1.5MiB/s", "1.5mib/s", "1536Ki"]),
        (-1, ["-1", "none", "Off"]),
    ],
)
def test_a_rate_is_read_as_people_write_it(rate, texts):
    assert {text: parse_rate(text) for text in texts} == dict.fromkeys(texts, rate)


@pytest.mark.parametrize(
    ("message", "texts"),
    [
        ("may mean bytes or bits; use 10MB/s or 10Mbit/s", ["10M", "10mb/s", "10Mb/s", "10mbps", "10m/s"]),
        ("is not a rate", ["", "fast", "10MB/min", "-5MB/s", "1e6", "1,5MB/s", "9" * 5000]),
        ("out of bounds", ["0", "0MB/s", "0.1B/s", "99999999999GB/s"]),
    ],
)
def test_a_bad_rate_is_rejected(message, texts):
    for text in texts:
        with pytest.raises(ValueError, match=message):
            parse_rate(text)


@pytest.mark.parametrize(
    ("text", "value"), [("", ""), (" * ", "*"), ("0:1, 02:3,", "0:1,2:3"), ("*,0:1", None), ("0", None), ("a:1", None)]
)
def test_a_list_of_throttled_replicas_is_validated(text, value):
    name = "leader.replication.throttled.replicas"
    assert SETTINGS.check(TOPIC, {name: text})[0].get(name) == value
