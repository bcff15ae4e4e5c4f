"""The members, limits and timeouts of a history's coordination service, all drawn from its seed."""

import random
from dataclasses import dataclass
from importlib import import_module

TICK_MS = 200

LIMITS = {
    "processors.pipeline.REPLIES_BYTES_MAX": (300,),
    "server.client_port.EXPENSIVE_NS": (0,),
    "server.client_port.RECEIVE_BYTES": (50,),
    "server.client_port.WAITING_MAX": (2,),
    "server.group_commit.INLINE_BATCHES_MIN": (1,),
    "server.group_commit.THREAD_BATCHES_MAX": (20,),
    "server.group_commit.TO_THREAD_ABOVE_US": (0,),
    "server.member_ports.RECEIVE_BYTES": (100,),
    "server.member_ports.SEND_BYTES": (100,),
    "server.snapshots_and_recovery.LEARNER_SLICE_NODES": (1, 3),
    "server.snapshots_and_recovery.SLICE_NODES": (1, 3),
    "server.snapshots_and_recovery.WRITE_BYTES": (1,),
    "zab.leader.BACKLOG_BYTES_MAX": (3000,),
}
"""Low values for constants of the server. With them, a few clients and znodes take the code paths of many."""

SETTINGS = {
    "commitLogCount": (3, 30, 10_000),
    "db.autocreate": ("true", "false"),
    "digest.enabled": ("true", "false"),
    "globalOutstandingLimit": (3, 1000, 1000),
    "initLimit": (5, 10),
    "preAllocSize": (0, 1, 8),
    "snapCount": (15, 60, 100_000),
    "snapshot.compression.method": ("", "", "gz"),
    "syncLimit": (2, 3),
    "txnLogSizeLimitInKb": (-1, 1),
}
"""The values of the keys of zoo.cfg. Each is drawn independently."""


@dataclass(frozen=True)
class ServiceParameters:
    """The configuration of the coordination servers of one history."""

    voters: int
    """1 means a standalone server."""
    observers: int
    sync_s: float
    """The mean time of an fsync."""
    purge_interval_s: float
    send_buffer_bytes: int
    settings: dict[str, object]
    limits: dict[str, int]

    @classmethod
    def draw(cls, rng: random.Random, voters: int) -> ServiceParameters:
        return cls(
            voters=voters,
            observers=rng.randint(0, 1) if voters > 1 else 0,
            sync_s=rng.choice((0.0003, 0.002, 0.008)),
            purge_interval_s=rng.choice((0, 0.3, 2)),
            send_buffer_bytes=rng.choice((200, 2000, 1 << 20)),
            settings={key: rng.choice(values) for key, values in SETTINGS.items()},
            limits={name: rng.choice(values) for name, values in LIMITS.items() if rng.random() < 0.5},
        )

    def apply_limits(self) -> None:
        for name, value in self.limits.items():
            module_name, _, constant = name.rpartition(".")
            module = import_module(f"coordination.{module_name}")
            assert hasattr(module, constant), f"the product has no constant {name}"
            setattr(module, constant, value)
        if backlog_bytes_max := self.limits.get("zab.leader.BACKLOG_BYTES_MAX"):  # a DIFF must fit, as in the product
            import_module("coordination.zab.learner_handler").BYTES_MAX = backlog_bytes_max // 2
