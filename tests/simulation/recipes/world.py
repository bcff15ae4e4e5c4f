"""The parameters of a history of the recipes, and the state that its programs and checkers share."""

import math
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from enum import Enum, auto

from coordination.tree.txn import HEADER
from coordination.tree.znode import Node
from tests.simulation.ensemble.invariants import ServerInvariants
from tests.simulation.ensemble.parameters import ServiceParameters
from tests.simulation.ensemble.service import Service
from tests.simulation.system.kernel import kernel


@dataclass(frozen=True)
class Parameters:
    voters: int
    session_s: float
    latency_s: float
    """The one-way latency of the most distant programs."""
    container_check_s: float
    cancel_chance: float
    """The share of the calls that are cancelled at a random moment."""
    has_faults: bool
    has_old_containers: bool
    """If True, the parents of the queues begin as containers, as earlier releases created them."""
    chroot: str

    @classmethod
    def draw(cls, rng: random.Random) -> Parameters:
        return cls(
            voters=3 if rng.random() < 0.1 else 1,
            session_s=rng.choice((2, 4)),
            latency_s=rng.choice((0, 0.001, 0.005, 0.02, 0.02, 0.08)),
            container_check_s=rng.choice((0.03, 0.2, 0.8)),
            cancel_chance=rng.choice((0, 0.2, 0.2, 0.5)),
            has_faults=rng.random() < 0.75,
            has_old_containers=rng.random() < 0.5,
            chroot=rng.choice(("", "", "/chroot")),
        )

    @property
    def idle_s(self) -> float:
        """A period in which the server deletes the empty containers, and every client hears of that."""
        return 1.5 * self.container_check_s + 10 * self.latency_s + 0.5

    @property
    def reaction_s(self) -> float:
        """The time in which an undisturbed program receives a watch event and makes a few requests."""
        return 12 * self.latency_s + 0.15


class Stage(Enum):
    ACTIVE = auto()
    """The programs repeat their steps, with faults and cancellations."""
    IDLE = auto()
    """The faults have stopped. Each program keeps what it holds or gets, and nobody produces anything."""
    ENDING = auto()
    """The programs finish their steps and start no new ones, but keep their sessions."""


class World:
    """The servers of a history, its stage, and the committed znodes as the programs see them under their chroot.

    Attributes:
        resume_listeners: Called when a paused program has had the time to notice what it has lost.
    """

    def __init__(self, parameters: Parameters, rng: random.Random) -> None:
        kernel.note("history", str(parameters))
        self.parameters = parameters
        self.stage = Stage.ACTIVE
        self.resume_listeners: list[Callable[[], None]] = []
        drawn = ServiceParameters.draw(rng, parameters.voters)
        check_ms = int(parameters.container_check_s * 1000)
        settings = drawn.settings | {
            "digest.enabled": "false",
            "preAllocSize": 0,
            "snapCount": 100_000,
            "txnLogSizeLimitInKb": -1,
            "znode.container.checkIntervalMs": check_ms,
            # Without this, a program that dies between creating a container and its first child leaves it for ever.
            "znode.container.maxNeverUsedIntervalMs": 10_000,
        }
        self.service = Service(
            replace(drawn, observers=0, purge_interval_s=0, send_buffer_bytes=1 << 20, settings=settings, limits={})
        )
        ServerInvariants(self.service)
        self._commits = self.service.commits
        self._faults = 0
        self._disturbed_until_s = kernel.now + 1  # the servers are starting

    # --- faults

    @contextmanager
    def disturbed(self) -> Iterator[None]:
        """Mark the time of a fault. Its effects may last for another session timeout."""
        self._faults += 1
        yield
        self._faults -= 1
        self._disturbed_until_s = kernel.now + self.parameters.session_s

    @property
    def calm_since_s(self) -> float:
        """The time since which no fault has had an effect. It may be in the future."""
        return math.inf if self._faults else self._disturbed_until_s

    # --- the committed state

    def node(self, path: str) -> Node | None:
        return self._commits.tree.nodes.get(self.parameters.chroot + path)

    def children(self, path: str) -> dict[str, Node]:
        names = sorted(node.children or ()) if (node := self.node(path)) is not None else ()
        return {name: self.node(f"{path}/{name}") for name in names}

    def paths(self) -> list[str]:
        chroot = self.parameters.chroot
        return [path.removeprefix(chroot) for path in self._commits.tree.nodes if path.startswith(f"{chroot}/")]

    def has_ended(self, session_id: int) -> bool:
        return session_id not in self._commits.sessions

    def on_commit(self, listener: Callable[[str, int], None]) -> None:
        """Call `listener` with each path that a txn has changed, and the session of that txn."""

        def committed(paths: list[str]) -> None:
            session_id = HEADER.unpack_from(self._commits.payloads[self._commits.tree.last_zxid])[0]
            for path in dict.fromkeys(paths):
                listener(path.removeprefix(self.parameters.chroot), session_id)

        self._commits.listeners.append(committed)
