"""The interface of a workload: the steps with which programs use one recipe, and the checker of its promises."""

from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING

from tests.simulation.system.kernel import kernel

from .world import World

if TYPE_CHECKING:
    from .program import Program

Step = Callable[["Program"], Awaitable[None]]


class Workload:
    """The base of the workloads. A step checks safety while it runs, and fails the history through `fail`."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.random = kernel.random
        self.path = f"/recipes/{type(self).__name__}"

    def steps(self) -> Iterable[Step]:
        """Return the steps of one program. Each is repeated in a task of its own."""
        raise NotImplementedError

    async def prepare(self, operator: Program) -> None:
        """Create the znodes that exist before the programs start."""

    def problems(self) -> Iterable[str]:
        """Describe what must still happen, without anybody's help, while the programs are idle."""
        return ()

    async def intervene(self, operator: Program) -> None:
        """Change something after a long idle period. The programs must react, so that `problems` is empty again."""

    async def unblock(self, operator: Program) -> None:
        """Provide what a step may rightly wait for. At the end this is repeated until all steps have finished."""

    def may_remain(self, path: str) -> bool:
        """Return True if a znode at or below `self.path` may remain after all programs have finished."""
        return False

    def fail(self, reason: str) -> None:
        kernel.fail(f"{type(self).__name__}: {reason}")
