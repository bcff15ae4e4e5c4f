"""Resolves and validates the timeouts of groups with `group.protocol=consumer`, from cluster and group settings.

Kafka counterparts: GroupConfig, GroupConfigManager.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

from brokerdemo.coordinator.group.consumer_state import GroupTiming
from brokerdemo.settings.definitions import (
    CONSUMER_HEARTBEAT_INTERVAL_MS,
    CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
    CONSUMER_MIN_SESSION_TIMEOUT_MS,
    CONSUMER_SESSION_TIMEOUT_MS,
    SETTINGS,
)
from brokerdemo.settings.model import CLUSTER, GROUP, Rejected, Setting, Settings

# Kafka's default session timeout. When a coordinator hangs, the Java client and franz-go wait 30 s for its response
# before they look for the next one.
FAILOVER_TIMEOUT_MS = 45_000


def group_timing(settings: Settings, group_id: str) -> GroupTiming:
    """Return the timeouts of a group. An explicitly set session timeout also applies after a failover."""
    interval_ms = settings.get(CONSUMER_HEARTBEAT_INTERVAL_MS, group_id)
    session_ms, source = settings.find(CONSUMER_SESSION_TIMEOUT_MS, group_id)
    if interval_ms >= session_ms:  # the two settings may be changed one at a time
        interval_ms = max(session_ms // 3, 1)
    return GroupTiming(interval_ms, session_ms, FAILOVER_TIMEOUT_MS if source == "default" else session_ms)


def lower_bound_ms(settings: Settings, bound: Setting[int]) -> int:
    """Return a bound such as `group.min.session.timeout.ms`, or 0 if the cluster was started without `--like-kafka`.

    Such a cluster accepts the bounds because people copy them from Kafka's configuration, but does not enforce them.
    """
    return settings.get(bound) if bound.name in settings.start else 0


def check_lower_bounds(config: Mapping[str, str], changed: Collection[str], present: Settings) -> list[Rejected]:
    """Return a rejection for each changed setting of a group that is below the cluster's lower bound."""
    values = SETTINGS.check(GROUP, config)[0]
    bounds = {
        CONSUMER_HEARTBEAT_INTERVAL_MS.name: CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
        CONSUMER_SESSION_TIMEOUT_MS.name: CONSUMER_MIN_SESSION_TIMEOUT_MS,
    }
    return [
        Rejected(name, config[name], f"{name} must be greater than or equal to {bound.name}", name)
        for name, bound in bounds.items()
        if name in changed and name in values and int(values[name]) < lower_bound_ms(present, bound)
    ]


def check_timing(scope: str, config: Mapping[str, str], changed: Collection[str], present: Settings) -> list[Rejected]:
    """Return a rejection for each changed setting if the heartbeat interval is not below the session timeout.

    `config` is the content of the znode for `scope` after the settings in `changed` were set or removed. The values
    that it lacks are inherited from `present`.
    """
    interval, session = CONSUMER_HEARTBEAT_INTERVAL_MS, CONSUMER_SESSION_TIMEOUT_MS
    values = SETTINGS.check(scope, config)[0]
    if scope == GROUP:
        settings, names = replace(present, groups={GROUP: values}), (interval.name, session.name)
    else:
        settings, names = replace(present, cluster=values), (interval.broker_setting, session.broker_setting)
    interval_ms, session_ms = settings.get(interval, GROUP), settings.get(session, GROUP)
    if scope not in (CLUSTER, GROUP) or interval_ms < session_ms:
        return []
    reason = f"{names[0]} ({interval_ms}) must be below {names[1]} ({session_ms}), or healthy members would be expelled"
    return [Rejected(name, config.get(name, "its default"), reason, name) for name in names if name in changed]
