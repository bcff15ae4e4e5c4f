"""Reports the changes under /config that `config set` has not made, such as those of `zk set` or a topic's deletion."""

import time

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.common.internal_topics import OWN_TOPICS


async def watch_configs(zk: coordination.Client, log: EventLog, source: str) -> None:
    """Emit `znodes_read` whenever a znode differs from the model, until the session ends."""
    followed = set(map(znodes.topic_config_path, OWN_TOPICS))  # the page leaves the internal topics out
    settings = log.model.state.settings

    async def follow(path: str) -> None:
        async with zk.watch_data(path) as versions:
            async for version in versions:
                stored = _settings_in(version[0]) if version else {}
                if stored != settings.written.get(path, {}):
                    log.emit({"event": "znodes_read", "t_ns": time.monotonic_ns(), "configs": {path: stored}}, source)
                if version is None:
                    followed.remove(path)
                    return

    async def follow_children(parent: str) -> None:
        async with zk.watch_children(parent) as changes:
            async for names in changes:
                known = (path for path, stored in settings.written.items() if stored)  # they may be gone by now
                for path in {*known, *(f"{parent}/{name}" for name in names or ())} - followed:
                    followed.add(path)
                    nursery.start_soon(follow, path)

    async with trio.open_nursery() as nursery:
        for parent in znodes.CONFIG, znodes.CONFIG_BROKERS, znodes.CONFIG_TOPICS, znodes.CONFIG_GROUPS:
            nursery.start_soon(follow_children, parent)


def _settings_in(value: bytes) -> dict[str, str]:
    """Return a znode's settings, without the values that may be secrets."""
    try:
        return {name: SETTINGS.shown(name, text) for name, text in znodes.Config.decode(value).config.items()}
    except ZnodeValueError:
        return {}
