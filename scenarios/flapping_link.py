"""A broker's network links fail and recover repeatedly."""

from brokerdemo.scenario import Cluster, scenario

FLAPS = 10
CUT_MS = 150


@scenario(
    brokers=3,
    topics={"demo": (3, 3)},
    load="200/s",
    thresholds={
        "registrations": "max==0",
        "leader_moves": "max==0",
        "acked_lost": "count==0",
        "duplicates": "count==0",
    },
    needs=["network"],
)
async def flapping_link(cluster: Cluster) -> None:
    """A leader is cut off ten times, each time for less than the session timeout, and no failover happens.

    TCP retransmits lost packets, so a short cut is only a delay. A cluster that elected a new leader each time would do
    little else, and each election costs more than the delay. The price of this tolerance is that a real network
    partition is detected only after the session timeout.

    Watch for: ten cuts, no new leader, no new session. Each record is stored once, in order.
    """
    for flap in range(FLAPS):
        await cluster.mark(f"cut {flap + 1}")
        (fault,) = await cluster.begin("cut", "leader:__prober/0", for_ms=CUT_MS)
        await cluster.event("records_checked", fault=fault.id)  # the cut is over, and the delayed writes are stored
    await cluster.steady(leaders=False)
    await cluster.check()
