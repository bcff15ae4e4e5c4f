"""Scenarios that measure `writable_ms` after a kill, on the README's cluster and with 1,000 partitions.

    brokerdemo scenario run bench/kills.py                   # a few minutes
    brokerdemo scenario run bench/kills.py --against DIR     # in turn with another checkout

The kill comes once the start of the cluster has died down, so that only the failover is measured.
"""

import trio

from brokerdemo.scenario import Cluster, scenario

USUAL = {"load": "100/s", "repeat": 10, "thresholds": {"writable_ms": "max<5000", "acked_lost": "count==0"}}
LARGE = {**USUAL, "topics": {"demo": (1000, 3)}}
QUIET_S = 0.3


async def kill(cluster: Cluster, *, is_controller: bool) -> None:
    await trio.sleep(QUIET_S)  # checkpoints and logs are written a moment after the start, and no event tells when
    other = min(set(cluster.live) - {cluster.controller})
    fault = await cluster.kill(cluster.controller if is_controller else other)
    await cluster.writable(fault)


@scenario(**USUAL)
async def controller(cluster: Cluster) -> None:
    await kill(cluster, is_controller=True)


@scenario(**USUAL)
async def another_leader(cluster: Cluster) -> None:
    await kill(cluster, is_controller=False)


@scenario(**LARGE)
async def controller_of_1000_partitions(cluster: Cluster) -> None:
    await kill(cluster, is_controller=True)


@scenario(**LARGE)
async def another_leader_of_1000_partitions(cluster: Cluster) -> None:
    await kill(cluster, is_controller=False)
