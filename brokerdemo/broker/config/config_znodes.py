"""Reads and changes the settings in one /config znode, for `brokerdemo config` and for Kafka's admin APIs.

A znode holds all the settings of one cluster, broker, topic or group, so changing one setting rewrites the others too.
The write is therefore conditional on the version that was read, and is repeated if another client wrote in between.
The writer notifies no broker: each one watches the znode (`settings_watch`).

Kafka counterpart: AdminZkClient.
"""

from collections.abc import Callable, Mapping

import coordination
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import Config

TRIES = 10


class BusyZnodeError(Exception):
    """An update of a znode kept failing because another client writes it concurrently."""


async def read_config(zk: coordination.Client, znode: str) -> tuple[Config, int | None]:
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
    zk: coordination.Client, znode: str, change: Callable[[Mapping[str, str]], Mapping[str, str]]
) -> coordination.Stat:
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
        except coordination.BadVersionError, coordination.NodeExistsError, coordination.NoNodeError:
            pass
    raise BusyZnodeError(f"{znode} changes too often: another client writes it in a loop")
