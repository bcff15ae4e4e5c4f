"""A group's timeouts: per-group settings, cluster settings, and the timeout after a failover."""

import pytest

from brokerdemo.broker import znodes
from brokerdemo.broker.settings.definitions import SETTINGS, chosen_defaults
from brokerdemo.broker.settings.group_timing import allows_session_timeout, check_bounds, group_timing
from brokerdemo.broker.settings.model import CLUSTER, Settings
from coordination import paths

SESSION, INTERVAL = "consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"


@pytest.mark.parametrize("group", ["shop", "..", "a/b %2F \N{PACKAGE}"])
@pytest.mark.parametrize(
    ("cluster", "own", "timing"),
    [
        ({}, {}, (1000, 10_000, 45_000)),
        ({f"group.{SESSION}": 3000}, {}, (1000, 3000, 3000)),
        ({f"group.{SESSION}": 3000}, {SESSION: 60_000, INTERVAL: 5000}, (5000, 60_000, 60_000)),
        ({f"group.{SESSION}": 3000}, {INTERVAL: 5000}, (1000, 3000, 3000)),
    ],
)
def test_the_timeouts_of_a_group(group: str, cluster, own, timing) -> None:
    by_znode = {znodes.CONFIG_CLUSTER: cluster, paths.validate(znodes.group_config_path(group)): own}
    assert group_timing(Settings.of({}, by_znode, 1), group) == timing


@pytest.mark.parametrize(
    ("like_kafka", "cluster", "lowest_ms", "highest_ms"),
    [
        (False, {}, 0, 1_800_000),
        (False, {"group.min.session.timeout.ms": "9000"}, 9000, 1_800_000),
        (True, {}, 6000, 1_800_000),
        (True, {"group.min.session.timeout.ms": "9000", "group.max.session.timeout.ms": "3600000"}, 9000, 3_600_000),
    ],
)
def test_the_bounds_of_a_members_session_timeout(like_kafka: bool, cluster, lowest_ms: int, highest_ms: int) -> None:
    settings = Settings(chosen_defaults(4, like_kafka=like_kafka), SETTINGS.check(CLUSTER, cluster)[0])
    tried = (lowest_ms - 1, lowest_ms, highest_ms, highest_ms + 1)
    assert [allows_session_timeout(settings, ms) for ms in tried] == [False, True, True, False]


@pytest.mark.parametrize(
    ("like_kafka", "cluster", "rejected"),
    [
        (False, {}, []),
        (True, {}, [INTERVAL, SESSION]),
        (True, {"group.consumer.max.session.timeout.ms": "60001"}, [INTERVAL]),
    ],
)
def test_the_upper_bounds_of_a_groups_settings(like_kafka: bool, cluster, rejected) -> None:
    settings = Settings(chosen_defaults(4, like_kafka=like_kafka), SETTINGS.check(CLUSTER, cluster)[0])
    config = {SESSION: "60001", INTERVAL: "15001"}
    assert [setting.name for setting in check_bounds(config, config, settings)] == rejected
