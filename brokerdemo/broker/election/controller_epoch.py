"""Reads the controller epoch from /master_epoch, and repairs that znode if someone has deleted or overwritten it.

A controller epoch is never used twice. Each election increments both the epoch and the znode's data version, so they
differ only after an edit. The highest epoch that was used is then recovered from /master and the partition states.
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from typing import NamedTuple

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.membership.registration import OUTCOME_UNKNOWN
from brokerdemo.broker.metadata.controller_context import ControllerContext
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import Master, MasterEpoch

UNREADABLE = -1


class ControllerEpoch(NamedTuple):
    """A controller epoch, and the data version of /master_epoch that holds it."""

    epoch: int
    version: int


class ControllerEpochs:
    """One candidate's access to /master_epoch. `known` and `rejected` are as for `ControllerContext`."""

    def __init__(
        self,
        zk: coordination.Client,
        known: Callable[[str], Collection[int]],
        rejected: Callable[[ZnodeValueError], None],
    ) -> None:
        self._zk = zk
        self._known = known
        self._rejected = rejected
        self.highest_seen = 0

    async def read(self) -> ControllerEpoch:
        """Return the current epoch. Block for as long as the znode holds a value in the format of a later release."""
        while True:
            try:
                if (current := await self.read_or_repair()) is not None:
                    return current
            except ZnodeValueError:
                await self._until_readable()

    async def read_or_repair(self) -> ControllerEpoch | None:
        """Return the current epoch. If it is missing or too low, try to repair it and return None.

        Raise `ZnodeValueError` for the format of a later release.
        """
        try:
            value, stat = await self._zk.get(znodes.MASTER_EPOCH)
        except coordination.NoNodeError:
            await self._repair(await self._highest_used(), None)
            return None
        epoch = self._decode(value)
        is_unedited = epoch > 0 and epoch == stat.version and epoch >= self.highest_seen
        if not is_unedited:
            highest = max(await self._highest_used(), stat.version)
            if epoch < highest:
                await self._repair(highest, stat.version)
                return None
        self.highest_seen = epoch
        return ControllerEpoch(epoch, stat.version)

    def _decode(self, value: bytes) -> int:
        try:
            return MasterEpoch.decode(value).epoch
        except ZnodeValueError as error:
            self._rejected(error)
            if error.of_later_release:
                raise
            return UNREADABLE

    async def _until_readable(self) -> None:
        """Wait until /master_epoch no longer holds a value in the format of a later release."""
        async with self._zk.watch_data(znodes.MASTER_EPOCH) as changes:
            async for item in changes:
                try:
                    if item is not None:
                        MasterEpoch.decode(item[0])
                    return
                except ZnodeValueError as error:
                    if not error.of_later_release:
                        return

    async def _highest_used(self) -> int:
        """Return the highest controller epoch known from any source other than /master_epoch."""
        context = ControllerContext(self._zk, lambda _: None, self._known)
        await context.read_all_topics()
        epochs = [self.highest_seen, *context.controller_epochs()]
        with suppress(coordination.NoNodeError, ZnodeValueError):
            value, _ = await self._zk.get(znodes.MASTER)
            epochs.append(Master.decode(value).controller_epoch)
        return max(epochs)

    async def _repair(self, epoch: int, version: int | None) -> None:
        """Write /master_epoch, unless another candidate does so first. Create the znode if `version` is None."""
        lost_race = coordination.NodeExistsError, coordination.NoNodeError, coordination.BadVersionError
        with suppress(*lost_race, *OUTCOME_UNKNOWN):
            if version is None:
                await self._zk.create(znodes.MASTER_EPOCH, MasterEpoch(epoch).encode())
            else:
                value = MasterEpoch(max(epoch, version + 1))  # this write also increments the version
                await self._zk.set(znodes.MASTER_EPOCH, value.encode(), version)
