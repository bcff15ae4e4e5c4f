"""Resolves and validates the timeouts and the policy of groups, from cluster and group settings.

Kafka counterparts: GroupConfig, GroupConfigManager.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

from brokerdemo.broker.core.coordinator.group.consumer_state import GroupTiming
from brokerdemo.broker.core.coordinator.group.policy import GroupPolicy
from brokerdemo.broker.settings.definitions import (
    CONSUMER_HEARTBEAT_INTERVAL_MS,
    CONSUMER_MAX_HEARTBEAT_INTERVAL_MS,
    CONSUMER_MAX_SESSION_TIMEOUT_MS,
    CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
    CONSUMER_MIN_SESSION_TIMEOUT_MS,
    CONSUMER_SESSION_TIMEOUT_MS,
    GROUP_CONSUMER_ASSIGNORS,
    GROUP_MAX_SESSION_TIMEOUT_MS,
    GROUP_MIGRATION_POLICY,
    GROUP_MIN_SESSION_TIMEOUT_MS,
    GROUP_REBALANCE_PROTOCOLS,
    SETTINGS,
)
from brokerdemo.broker.settings.model import CLUSTER, GROUP, Settings, Values
from brokerdemo.broker.settings.rejected import Rejected

# Kafka's default session timeout. When a coordinator hangs, the Java client and franz-go wait 30 s for its response
# before they look for the next one.
FAILOVER_TIMEOUT_MS = 45_000


def group_policy(settings: Settings) -> GroupPolicy:
    """Return the protocols, assignors and migrations that the cluster offers."""
    migration = settings.get(GROUP_MIGRATION_POLICY)
    return GroupPolicy(
        has_consumer_protocol="consumer" in settings.get(GROUP_REBALANCE_PROTOCOLS).split(","),
        assignors=tuple(settings.get(GROUP_CONSUMER_ASSIGNORS).split(",")),
        may_upgrade=migration in ("bidirectional", "upgrade"),
        may_downgrade=migration in ("bidirectional", "downgrade"),
    )


def group_timing(settings: Settings, group_id: str) -> GroupTiming:
    """Return the timeouts of a group. An explicitly set session timeout also applies after a failover."""
    interval_ms = settings.get(CONSUMER_HEARTBEAT_INTERVAL_MS, group_id)
    session_ms, source = settings.find(CONSUMER_SESSION_TIMEOUT_MS, group_id)
    if interval_ms >= session_ms:  # the two settings may be changed one at a time
        interval_ms = max(session_ms // 3, 1)
    return GroupTiming(interval_ms, session_ms, FAILOVER_TIMEOUT_MS if source == "default" else session_ms)


def allows_session_timeout(settings: Settings, timeout_ms: int) -> bool:
    """Return True if a member may join a group with this session timeout, which the classic protocol lets it choose."""
    lowest_ms = settings.get(GROUP_MIN_SESSION_TIMEOUT_MS)
    return lowest_ms <= timeout_ms <= settings.get(GROUP_MAX_SESSION_TIMEOUT_MS)


def check_bounds(config: Mapping[str, str], changed: Collection[str], present: Settings) -> list[Rejected]:
    """Return a rejection for each changed setting of a group that is outside the cluster's bounds."""
    values = SETTINGS.check(GROUP, config)[0]
    rejected = []
    for name, lower, upper in (
        (CONSUMER_HEARTBEAT_INTERVAL_MS.name, CONSUMER_MIN_HEARTBEAT_INTERVAL_MS, CONSUMER_MAX_HEARTBEAT_INTERVAL_MS),
        (CONSUMER_SESSION_TIMEOUT_MS.name, CONSUMER_MIN_SESSION_TIMEOUT_MS, CONSUMER_MAX_SESSION_TIMEOUT_MS),
    ):
        if name not in changed or name not in values:
            continue
        if int(values[name]) < present.get(lower):
            rejected.append(Rejected(name, config[name], f"{name} must be greater than or equal to {lower.name}", name))
        elif int(values[name]) > present.get(upper):
            rejected.append(Rejected(name, config[name], f"{name} must be less than or equal to {upper.name}", name))
    return rejected


def check_heartbeat_interval(config: Mapping[str, str], start: Values) -> list[Rejected]:
    """Reject the heartbeat interval in the cluster's `config`, as the brokers do, unless it is below the timeout."""
    name = CONSUMER_HEARTBEAT_INTERVAL_MS.broker_setting
    return check_timing(CLUSTER, config, config.keys() & {name}, Settings(start))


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
