"""The election of the controller: the broker that creates the ephemeral znode /master wins.

This is ZooKeeper's recipe for a leader election without a queue. Every candidate watches /master, and tries to create
it when it is gone. The same multi increments /master_epoch, conditional on the version that was read. The winner's
writes check that version, so they fail once a successor has been elected, even if the winner has not noticed yet.

Kafka counterpart: KafkaController.elect.
"""

import time
from collections.abc import Callable
from contextlib import suppress

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.election.controller_epoch import ControllerEpoch, ControllerEpochs
from brokerdemo.broker.membership.registration import OUTCOME_UNKNOWN
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import Master, MasterEpoch, Worker


class ControllerElection:
    """One broker's candidacy during one session. `rejected` is called if /master cannot be decoded."""

    def __init__(
        self,
        zk: coordination.Client,
        broker_id: int,
        worker: Worker,
        epochs: ControllerEpochs,
        rejected: Callable[[ZnodeValueError], None],
    ) -> None:
        self._zk = zk
        self._broker_id = broker_id
        self._worker = worker
        self._epochs = epochs
        self._rejected = rejected
        self.vacant_since_ns: int | None = None
        """When this candidate last saw that /master was missing, on the monotonic clock."""

    async def win(self) -> ControllerEpoch:
        """Wait until this broker is elected, and return its controller epoch."""
        self.vacant_since_ns = None
        won = await self._succeed_own_session()
        while won is None:
            won = await self._run_once()
        return won

    async def _run_once(self) -> ControllerEpoch | None:
        """Wait until /master is vacant and try to create it. Return None if another broker is faster."""
        async with self._zk.watch_exists(znodes.MASTER) as changes:
            master = await anext(changes)
            current = await self._epochs.read()  # before the wait, so that a failover needs no further read
            if master is not None and master.ephemeral_owner == self._zk.session_id:
                return current  # the previous attempt succeeded, and its reply was lost
            if master is not None:
                # Reading /master again would cost a round trip. If it has not been deleted, the claim just fails.
                await changes.wait()
            self.vacant_since_ns = time.monotonic_ns()
            return await self._claim(current)

    async def _succeed_own_session(self) -> ControllerEpoch | None:
        """Replace /master if this broker's previous session left it, instead of waiting for that session to expire."""
        current = await self._epochs.read()  # first, so that the claim fails if another broker is elected from now on
        try:
            value, stat = await self._zk.get(znodes.MASTER)
            master = Master.decode(value)
        except coordination.NoNodeError:
            return None
        except ZnodeValueError as error:
            self._rejected(error)
            return None
        # Two brokers can have the same owner: a power cut may fill its file with zeros, and a directory can be copied.
        if (master.broker, master.owner) != (self._broker_id, self._worker.owner):
            return None
        return await self._claim(current, coordination.Delete(znodes.MASTER, stat.version))

    async def _claim(self, current: ControllerEpoch, *first: coordination.Delete) -> ControllerEpoch | None:
        """Create /master and increment the epoch in one multi. Return None if that fails or its outcome is unknown."""
        won, worker = ControllerEpoch(current.epoch + 1, current.version + 1), self._worker
        master = Master(
            self._broker_id, won.epoch, worker.owner, worker.incarnation, host=worker.host, port=worker.port
        )
        create = coordination.Create(znodes.MASTER, master.encode(), ephemeral=True)
        increment = coordination.Set(znodes.MASTER_EPOCH, MasterEpoch(won.epoch).encode(), current.version)
        try:
            await self._zk.multi([*first, create, increment])
        except (coordination.MultiError, *OUTCOME_UNKNOWN):
            return None
        self._epochs.highest_seen = won.epoch
        return won

    async def resign(self) -> None:
        """Delete /master if this broker still owns it, which happens when /master_epoch was edited by hand.

        /master may be the only remaining record of this controller's epoch, so /master_epoch is repaired first.
        """
        with suppress(coordination.NoNodeError, coordination.BadVersionError, *OUTCOME_UNKNOWN):
            stat = await self._zk.exists(znodes.MASTER)
            if stat is not None and stat.ephemeral_owner == self._zk.session_id:
                with suppress(ZnodeValueError):
                    await self._epochs.read_or_repair()
                await self._zk.delete(znodes.MASTER, stat.version)
