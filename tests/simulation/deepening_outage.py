"""A phase for `--like-kafka`: all brokers go down in turn and return in another order, while the clients work.

Random faults rarely shrink an ISR one member at a time, which is what makes replicas eligible to lead.
"""

import trio

from .cluster import Cluster
from .faults import STOP_WITHIN_S
from .system.kernel import kernel
from .system.trio_process import until


async def take_down_brokers_in_turn(cluster: Cluster) -> None:
    """Stop, kill or cut the power of each broker, sometimes with its disk. Then start them all again."""
    rng, session_s, broker_ids = kernel.random, cluster.parameters.session_s, list(cluster.brokers)
    for broker_id in rng.sample(broker_ids, len(broker_ids)):
        broker, fault = cluster.brokers[broker_id], rng.choice(("stop", "stop", "kill", "power", "disk"))
        if fault == "stop":
            broker.terminate()
            with trio.move_on_after(STOP_WITHIN_S):
                await until(lambda broker=broker: not broker.is_alive)
        if fault in ("stop", "kill"):
            cluster.kill(broker)
        else:
            cluster.cut_power(broker, is_disk_lost=fault == "disk")
        await trio.sleep(rng.uniform(0.5, 2) * session_s)
    for broker_id in rng.sample(broker_ids, len(broker_ids)):
        cluster.start(broker_id)
        await trio.sleep(rng.uniform(0, 2) * session_s)
