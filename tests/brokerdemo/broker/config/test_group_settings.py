"""A group's timeouts: per-group settings, cluster settings, and the timeout after a failover."""

import pytest

from brokerdemo import znodes
from brokerdemo.settings.group_timing import group_timing
from brokerdemo.settings.model import Settings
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
