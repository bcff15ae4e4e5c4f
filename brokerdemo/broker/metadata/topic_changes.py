"""The steps of creating and deleting a topic that the brokers' request handlers share with the supervisor."""

import os
from collections.abc import Iterable

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller.model import ANY_VERSION


def check_new_name(name: str, others: Iterable[str], data_dir: str | os.PathLike[str]) -> None:
    """Raise ValueError if the topic name is invalid or collides with one of `others`.

    Log directories are named after their topic, so on a case-insensitive file system, as on macOS, `orders` and
    `Orders` would share them. `data_dir` must belong to a running broker.
    """
    znodes.check_topic_name(name, others)
    if os.path.exists(os.path.join(data_dir, ".LOCK")):  # the broker's file is `.lock`, so case is ignored
        for other in others:
            if other != name and other.lower() == name.lower():
                raise ValueError(f"topic {name} cannot be stored beside {other}: this file system ignores case")


async def request_deletion(zk: coordination.Client, name: str) -> None:
    """Mark a topic for deletion, unless it is marked or gone. A marker without a topic would delete the next one."""
    is_present = coordination.Check(znodes.topic_path(name), ANY_VERSION)
    try:
        await zk.multi([is_present, coordination.Create(znodes.delete_topic_path(name))])
    except coordination.MultiError as rejected:
        if not isinstance(rejected.error, coordination.NoNodeError | coordination.NodeExistsError):
            raise rejected.error from None
