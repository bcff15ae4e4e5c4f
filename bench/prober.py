"""Measures how much the prober slows the failover that it observes.

brokerdemo scenario run bench/prober.py
"""

import trio

from brokerdemo.scenario import Cluster, scenario

SETTLE_S = 0.5
"""The pause before each kill, so that the work after a start or restart does not count."""


@scenario(vary={"load": ["0", "20/s"]}, thresholds={"recovery_ms": "ratio<2"}, repeat=15)
async def prober(cluster: Cluster) -> None:
    """Each broker but the controller is killed once, in clusters without and with the prober."""
    for broker in sorted(set(cluster.live) - {cluster.controller}):
        await trio.sleep(SETTLE_S)
        await cluster.recovered(await cluster.kill(broker))
        await cluster.restart(broker)
