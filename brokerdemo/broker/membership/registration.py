"""A broker's cluster membership: its registration, the ephemeral znode /workers/<id>.

* The czxid of the znode is the broker epoch. It is new for each registration, so it reveals even a quick restart.
* A broker replaces an existing registration only if it is from an earlier incarnation with the same data directory.
  It does so in one multi.
* The process exits if a newer incarnation of this broker has taken over the registration.

Kafka counterpart: KafkaZkClient.registerBroker.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.membership.fence import Fence, lift_while_registered
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import Worker

# A write that failed with one of these errors may still have been executed. Read before retrying it.
OUTCOME_UNKNOWN = (coordination.ConnectionLossError, coordination.OperationTimeoutError)


class IdTakenError(Exception):
    """Another process is registered under this broker id. This error is fatal."""


@dataclass(frozen=True, slots=True)
class Registration:
    """A successful registration.

    `epoch` is the czxid of /workers/<id>. `replaced` is True if it replaced the znode of an earlier incarnation.
    """

    epoch: int
    replaced: bool


async def register(zk: coordination.Client, broker_id: int, worker: Worker, *, patience_s: float) -> Registration:
    """Create /workers/<id>, immediately replacing a registration left by an earlier incarnation of this broker.

    A registration with a different owner may belong to a dead process whose session will expire soon. Raise
    `IdTakenError` if it still exists after `patience_s`, and `SessionExpiredError` if this session expires meanwhile.
    """
    path = znodes.worker_path(broker_id)
    deadline = trio.current_time() + patience_s
    replaced = False
    while True:
        try:
            _, stat = await zk.create2(path, worker.encode(), ephemeral=True)
            return Registration(stat.czxid, replaced)
        except coordination.NodeExistsError:
            pass
        except coordination.NoNodeError:
            await zk.ensure_path(znodes.WORKERS)  # deleted by hand
            continue
        except OUTCOME_UNKNOWN:
            await zk.wait_for(coordination.ConnectionState.CONNECTED)  # the create may have succeeded
        try:
            value, stat = await zk.get(path)
        except coordination.NoNodeError:
            continue
        if stat.ephemeral_owner == zk.session_id:
            return Registration(stat.czxid, replaced)
        if _owner(value, path) == worker.owner:
            replaced = True
            await _replace(zk, path, worker, stat.version)
        elif not await _gone(zk, path, deadline):
            raise IdTakenError(_taken(broker_id, value, path))


async def update_registration(zk: coordination.Client, broker_id: int, worker: Worker) -> None:
    """Change the value of /workers/<id>, such as an advertised address. Do nothing if the registration is gone.

    The same multi rewrites /workers itself. Each broker then needs one watch to learn of such changes, instead of one
    for every other broker.
    """
    path = znodes.worker_path(broker_id)
    while True:
        try:
            stat = await zk.exists(path)
            if stat is not None and stat.ephemeral_owner == zk.session_id:
                write = coordination.Set(path, worker.encode(), stat.version)
                await zk.multi([write, coordination.Set(znodes.WORKERS, b"")])
            return
        except coordination.MultiError:
            return  # the registration was deleted or replaced meanwhile
        except OUTCOME_UNKNOWN:
            await zk.wait_for(coordination.ConnectionState.CONNECTED)


async def _replace(zk: coordination.Client, path: str, worker: Worker, version: int) -> None:
    try:
        await zk.multi([coordination.Delete(path, version), coordination.Create(path, worker.encode(), ephemeral=True)])
    except coordination.MultiError:
        pass  # it changed meanwhile; the caller retries
    except OUTCOME_UNKNOWN:
        await zk.wait_for(coordination.ConnectionState.CONNECTED)


async def _gone(zk: coordination.Client, path: str, deadline: float) -> bool:
    with trio.move_on_at(deadline):
        async with zk.watch_exists(path) as changes:
            async for stat in changes:
                if stat is None:
                    return True
    return False


def _owner(value: bytes, path: str) -> str | None:
    try:
        return Worker.decode(value, path).owner
    except ZnodeValueError:
        return None


def _taken(broker_id: int, value: bytes, path: str) -> str:
    try:
        other = Worker.decode(value, path)
        who = f"owner {other.owner} at {other.host}:{other.port}"
    except ZnodeValueError as error:
        who = str(error)
    return (
        f"broker id {broker_id} is taken: {path} belongs to another broker ({who}), which is alive. "
        f"Stop that broker, start this one with another id, or give it the other one's data directory"
    )


async def watch_registration(
    zk: coordination.Client, fence: Fence, path: str, epoch: int, owner: str, unfenced: Callable[[], None]
) -> None:
    """Return when this registration is gone. Until then, lift the fence whenever a read confirms the registration.

    Raise `IdTakenError` if another process has taken over the broker id.
    """
    was_invalid = False
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lift_while_registered, zk, fence, path, epoch, unfenced)
        async with zk.watch_exists(path) as changes:
            async for stat in changes:
                if stat is not None and stat.czxid == epoch:
                    if stat.version > 0:  # somebody has overwritten the registration
                        is_deleted = await _delete_if_invalid(zk, path, epoch)
                        was_invalid = was_invalid or is_deleted
                    continue
                cause = "overwritten with an invalid value" if was_invalid else "deleted"
                fence.fence(f"{path} was {cause}", deleted_znode=path, has_session=True)
                if stat is not None:
                    await _raise_if_taken_over(zk, path, owner)
                nursery.cancel_scope.cancel()


async def _delete_if_invalid(zk: coordination.Client, path: str, epoch: int) -> bool:
    """Delete this registration if a client has made it unreadable, because the controller then ignores the broker."""
    with suppress(coordination.NoNodeError, coordination.BadVersionError, *OUTCOME_UNKNOWN):
        value, stat = await zk.get(path)
        if stat.czxid == epoch and _owner(value, path) is None:
            await zk.delete(path, version=stat.version)
            return True
    return False


async def _raise_if_taken_over(zk: coordination.Client, path: str, owner: str) -> None:
    try:
        value, _ = await zk.get(path)
    except coordination.NoNodeError:
        return
    if value:
        successor = "a newer incarnation of this broker" if _owner(value, path) == owner else "another broker"
        raise IdTakenError(f"{path} was taken over by {successor}; this process ends")
