"""The coordination service of a history with brokers: mostly a standalone server, and sometimes an ensemble."""

import random
from dataclasses import replace

from coordination.storage.last_commit import last_commit

from .ensemble.invariants import ServerInvariants
from .ensemble.parameters import ServiceParameters
from .ensemble.service import CLIENT_PORT, Service

ENSEMBLE_SHARE = 0.125
PORT = CLIENT_PORT
ADDRESS = ""
"""The connect string, once `start` has chosen the servers."""


def start(seed: int) -> Service:
    """Start the servers of a seed. The low limits that cost much CPU time are left to the histories without brokers."""
    global ADDRESS
    rng = random.Random(f"service {seed}")
    drawn = ServiceParameters.draw(rng, voters=3 if rng.random() < ENSEMBLE_SHARE else 1)
    settings = drawn.settings | {"digest.enabled": "false", "snapCount": 200, "txnLogSizeLimitInKb": 16}
    if seed % 4:  # the others stand for an external server, which shares no memory with the brokers
        last_commit.share()
    service = Service(
        replace(drawn, observers=0, purge_interval_s=5, send_buffer_bytes=1 << 20, settings=settings, limits={})
    )
    ServerInvariants(service)
    ADDRESS = service.address
    return service
