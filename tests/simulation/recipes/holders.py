"""Checks who holds a lock, a lease, an item or a role. It judges by when the blocks run, not by the znodes."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from tests.simulation.system.kernel import kernel

from .program import Program
from .world import World


@dataclass(eq=False)
class Holder:
    program: Program
    is_shared: bool
    has_lapsed: Callable[[], bool]
    """Returns True once the session or the lease has ended."""


class Holders:
    """The running blocks of one resource. At most `limit` run at once, or any number of shared ones.

    There is one exception. A process that is paused may stay in a block whose session or lease has ended, until it has
    run its timers after the pause (`faults.NOTICE_S`). It may not enter one. The fencing token of an exclusive holder
    must therefore exceed all earlier tokens, and every token must exceed those of the earlier exclusive holders.
    """

    def __init__(self, world: World, resource: str, limit: int = 1) -> None:
        self._world = world
        self._resource = resource
        self._limit = limit
        self._holders: list[Holder] = []
        self._token = self._exclusive_token = 0
        world.resume_listeners.append(self._check)

    @property
    def programs(self) -> list[Program]:
        """The programs that are alive and inside the block that the recipe protects."""
        return [holder.program for holder in self._holders if holder.program.is_alive]

    @contextmanager
    def holding(
        self,
        program: Program,
        token: int | None = None,
        *,
        is_shared: bool = False,
        has_lapsed: Callable[[], bool] | None = None,
    ) -> Iterator[None]:
        """Record that a block of `program` runs."""
        program.note(f"{'shares' if is_shared else 'holds'} {self._resource}")
        session_id = program.zk.session_id
        holder = Holder(program, is_shared, has_lapsed or (lambda: self._world.has_ended(session_id)))
        self._holders.append(holder)
        self._check(entering=holder)
        if token is not None:
            if token <= (self._exclusive_token if is_shared else self._token):
                kernel.fail(f"{program.name} holds {self._resource} with the stale fencing token {token:#x}")
            self._token = max(self._token, token)
            self._exclusive_token = self._exclusive_token if is_shared else token
        try:
            yield
        finally:
            program.note(f"leaves {self._resource}")
            self._holders.remove(holder)

    def _check(self, entering: Holder | None = None) -> None:
        alive = [each for each in self._holders if each.program.is_alive]
        running = [each for each in alive if each is entering or not (each.program.is_paused and each.has_lapsed())]
        kernel.situations["a paused program outlasts its session or lease"] += len(alive) - len(running)
        if len(running) > self._limit and not all(each.is_shared for each in running):
            names = " and ".join(each.program.name for each in running)
            kernel.fail(f"the blocks of {names} hold {self._resource} at the same time")
