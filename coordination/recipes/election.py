"""Leader election: one candidate leads, and the next in line takes over when the leader leaves or dies."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from enum import Enum

from coordination.client.client import Client
from coordination.client.connection_state import Changes, Publisher
from coordination.errors import CoordinationError
from coordination.recipes.base import OwnZnode
from coordination.recipes.lock import Lock


class Stage(Enum):
    """A candidate's progress in an `Election`. ZooKeeper counterpart: LeaderElectionSupport.State.

    Attributes:
        OFFER: The candidate is creating its znode.
        DETERMINE: The candidate is checking its position in the queue.
        ELECTED: The candidate is the leader.
        READY: Another candidate leads, and this one is watching its predecessor.
        FAILED: The session was lost, or a request failed.
        STOPPED: The candidate is not taking part in the election.
    """

    OFFER = "offer"
    DETERMINE = "determine"
    ELECTED = "elected"
    READY = "ready"
    FAILED = "failed"
    STOPPED = "stopped"


class Election(Lock):
    """A leader election. The `async with` block runs while this client is the leader.

        async with Election(zk, "/election", b"host:port") as election:
            ...

    An election is a `Lock` that also reports its progress. If the session is lost, the block is cancelled and
    SessionExpiredError is raised. ZooKeeper's LeaderElectionSupport can take part in the same election.

    Args:
        zk: The client.
        path: The parent znode of the candidates. It is created if missing.
        identifier: Identifies this candidate to others; see `leader`.

    Attributes:
        stage: The current `Stage` of this candidate.
    """

    def __init__(self, zk: Client, path: str, identifier: bytes | str) -> None:
        super().__init__(zk, path, identifier)
        self.stage = Stage.STOPPED
        self._stages: Publisher[Stage] = Publisher()

    def stages(self) -> Changes[Stage]:
        """Return an async iterator that yields the current `Stage` and then every change."""
        return self._stages.follow([self.stage])

    async def leader(self) -> bytes | None:
        """Return the identifier of the current leader, or None if there are no candidates."""
        return next(iter(await self.contenders()), None)

    async def release(self) -> None:
        """Step down as leader, so that the next candidate takes over.

        Raises:
            RuntimeError: This candidate has not been elected.
        """
        await super().release()
        if self.stage is not Stage.FAILED:
            self._enter(Stage.STOPPED)

    def _enter(self, stage: Stage) -> None:
        self.stage = stage
        self._stages.publish(stage)

    def _prefix(self) -> str:
        return "n_"

    def _ahead_of(self, names: list[str], mine: str) -> str | None:
        self._enter(Stage.DETERMINE)
        ahead = super()._ahead_of(names, mine)
        self._enter(Stage.ELECTED if ahead is None else Stage.READY)
        return ahead

    async def _obtain(self, deadline_s: float) -> OwnZnode | None:
        self._enter(Stage.OFFER)
        try:
            own = await super()._obtain(deadline_s)
            if own is None:
                self._enter(Stage.STOPPED)
            return own
        except BaseException as error:
            self._enter(Stage.FAILED if isinstance(error, CoordinationError) else Stage.STOPPED)
            raise

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        async with super()._run():
            try:
                yield
            finally:
                if not self.is_owner:
                    self._enter(Stage.FAILED)
