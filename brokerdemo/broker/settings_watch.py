"""Reads, changes and watches the dynamic settings in the /config znodes.

A broker watches /config/cluster, its own /config/brokers/<id>, and the children of /config/topics and /config/groups.
For each version of a znode it emits `config_rejected` for every invalid setting, and then `config_applied` once the
settings have taken effect.

* An invalid setting keeps its last valid value. The znode's other settings are still applied.
* Deleting a znode reverts its settings.

Kafka counterpart: AdminZkClient, DynamicConfigManager and its handlers.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field

import trio

import coordination
from brokerdemo import znodes
from brokerdemo.broker.event_channel import Channel
from brokerdemo.settings.definitions import GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS, SETTINGS
from brokerdemo.settings.group_timing import check_timing
from brokerdemo.settings.model import BROKER, CLUSTER, GROUP, TOPIC, Settings, Value, Values
from brokerdemo.znodes import Config, ZnodeValueError

TRIES = 10


class BusyZnodeError(Exception):
    """An update of a znode kept failing because another client writes it concurrently."""


async def read_config(zk: "coordination.Client", znode: str) -> tuple[Config, int | None]:
    """Return a config znode's settings and data version. The version is None if the znode does not exist.

    An unreadable value is treated as empty, so that the caller can overwrite it.
    """
    try:
        value, stat = await zk.get(znode)
    except coordination.NoNodeError:
        return Config({}), None
    try:
        return (Config.decode(value, znode) if value else Config({})), stat.version
    except ZnodeValueError:
        return Config({}), stat.version


async def change_config(
    zk: "coordination.Client", znode: str, change: Callable[[Mapping[str, str]], Mapping[str, str]]
) -> "coordination.Stat":
    """Replace a znode's settings with `change(settings)`, creating the znode if it is missing.

    After a version conflict, `change` is called again. Raise `BusyZnodeError` after `TRIES` attempts. Errors of the
    coordination client propagate.
    """
    for _ in range(TRIES):
        config, version = await read_config(zk, znode)
        value = Config(change(config.config), config.extra).encode()
        try:
            if version is not None:
                return await zk.set(znode, value, version)
            await zk.create(znode, value, makepath=True)
            if (stat := await zk.exists(znode)) is not None:
                return stat
        except (coordination.BadVersionError, coordination.NodeExistsError, coordination.NoNodeError):
            pass
    raise BusyZnodeError(f"{znode} changes too often: another client writes it in a loop")


@dataclass(slots=True)
class LiveSettings:
    """The current settings of a broker process, kept across sessions. `start` holds its startup values."""

    start: Values
    broker_id: int
    znodes: dict[str, dict[str, Value]] = field(default_factory=dict)
    """The validated settings of each config znode."""
    answered: dict[str, int] = field(default_factory=dict)
    """For each config znode, the mzxid of the last version that was processed and reported."""
    present: Settings = field(init=False)
    changed: trio.Event = field(default_factory=trio.Event)
    """Set, and replaced by a new event, whenever `present` changes."""

    def __post_init__(self) -> None:
        self.present = Settings.of(self.start, {}, self.broker_id)

    def put(self, znode: str, values: dict[str, Value]) -> None:
        """Replace the settings of one znode."""
        self.znodes[znode] = values
        self.present = Settings.of(self.start, self.znodes, self.broker_id)
        self.changed.set()
        self.changed = trio.Event()

    async def applied(self, znode: str, values: Values) -> None:
        """Wait until this broker has applied exactly `values` from `znode`."""
        while self.znodes.get(znode, {}) != values:
            await self.changed.wait()


class ConfigWatch:
    """Watches the config znodes during one session, and awaits `apply(old, new)` to put each change into effect."""

    def __init__(
        self,
        zk: "coordination.Client",
        live: LiveSettings,
        channel: Channel,
        apply: Callable[[Settings, Settings], Awaitable[None]],
    ) -> None:
        self._zk = zk
        self._live = live
        self._channel = channel
        self._apply = apply
        self._one_at_a_time = trio.Lock()

    async def run(self) -> None:
        """Run until cancelled. Raise `SessionExpiredError` if the session expires."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch, CLUSTER, znodes.CONFIG_CLUSTER, trio.CancelScope())
            nursery.start_soon(self._watch, BROKER, znodes.broker_config_path(self._live.broker_id), trio.CancelScope())
            nursery.start_soon(self._watch_children, GROUP, znodes.CONFIG_GROUPS, nursery)
            await self._watch_children(TOPIC, znodes.CONFIG_TOPICS, nursery)

    async def _watch_children(self, scope: str, parent: str, nursery: trio.Nursery) -> None:
        watches: dict[str, trio.CancelScope] = {}
        async with self._zk.watch_children(parent) as changes:
            async for names in changes:
                present = {f"{parent}/{name}" for name in names or ()}
                for znode in present - watches.keys():
                    watches[znode] = trio.CancelScope()
                    nursery.start_soon(self._watch, scope, znode, watches[znode])
                for znode in watches.keys() - present:
                    watches.pop(znode).cancel()
                # This includes the znodes that were deleted between two sessions.
                for znode in [path for path in self._live.znodes if path.startswith(f"{parent}/")]:
                    if znode not in present:
                        await self._withdraw(znode)

    async def _watch(self, scope: str, znode: str, cancel: trio.CancelScope) -> None:
        with cancel:
            async with self._zk.watch_data(znode) as changes:
                async for item in changes:
                    if item is None:
                        await self._withdraw(znode)
                    else:
                        await self._apply_value(scope, znode, *item)

    async def _apply_value(self, scope: str, znode: str, value: bytes, stat: "coordination.Stat") -> None:
        if self._live.answered.get(znode) == stat.mzxid:
            return  # a new session rereads versions that were already processed
        fields = {"znode": znode, "version": stat.version, "mzxid": stat.mzxid}
        try:
            # An empty znode, as left by `create` without a value, is valid and has no settings.
            config = Config.decode(value, znode).config if value else {}
        except ZnodeValueError as error:
            self._live.answered[znode] = stat.mzxid
            shown = error.value if isinstance(error.value, str | int | float) else repr(error.value)
            self._channel.emit("config_rejected", **fields, key=error.key, value=shown, reason=error.reason)
            return
        values, rejected = SETTINGS.check(scope, config)
        if scope == CLUSTER:  # a group's values depend on these, which may not have been read yet
            rejected += check_timing(scope, config, config.keys() & {GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS.name}, {})
        before = self._live.znodes.get(znode, {})
        for one in rejected:
            values.pop(one.name, None)
            if one.name in before:
                values[one.name] = before[one.name]
            self._channel.emit("config_rejected", **fields, key=one.name, value=one.value, reason=one.reason)
        changed = await self._put(znode, values)
        self._live.answered[znode] = stat.mzxid
        if config or stat.version > 0:  # do not report the empty /config/cluster of a new cluster
            self._channel.emit("config_applied", **fields, changed=changed)

    async def _withdraw(self, znode: str) -> None:
        if self._live.answered.pop(znode, None) is None and znode not in self._live.znodes:
            return
        changed = await self._put(znode, {})
        self._live.znodes.pop(znode, None)
        self._channel.emit("config_applied", znode=znode, version=-1, changed=changed)

    async def _put(self, znode: str, values: dict[str, Value]) -> dict[str, object]:
        """Apply one znode's settings. Return those that changed, with None for a removed setting."""
        async with self._one_at_a_time:
            before, old = self._live.znodes.get(znode, {}), self._live.present
            self._live.put(znode, values)
            await self._apply(old, self._live.present)
        keys = sorted(before.keys() | values.keys())
        return {key: values.get(key) for key in keys if values.get(key) != before.get(key)}
