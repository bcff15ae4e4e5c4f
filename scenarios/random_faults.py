"""Random faults, several at a time, with a full check after each round."""

from collections.abc import Awaitable, Callable

import trio

from brokerdemo.errors import ClusterError
from brokerdemo.scenario import Cluster, NotInTime, scenario

ROUNDS = 2
FAULTS_PER_ROUND = 6
AGAIN = "made-again"
PAUSE_S_MAX = 0.4
"""The longest pause between two faults. A failover takes about 50 ms, so some faults interrupt one."""


@scenario(
    brokers=5,
    topics={AGAIN: (3, 3)},
    session_timeout="600ms",
    load="300/s",
    thresholds={"acked_lost": "count==0", "duplicates": "count==0"},
    timeout="90s",
)
async def random_faults(cluster: Cluster) -> None:
    """Brokers are killed, paused and cut off, lose power and lose a disk, in random order, while a client writes.

    Meanwhile a topic is deleted and recreated, and must never be confused with its predecessor.

    Hand-written scenarios cannot cover every order of failures. The seed of a run fixes the faults and their order; the
    timing of the processes decides the rest. Each round ends with all brokers running. Then every acknowledged record
    must be at its offset, once and in order; the replicas must be identical, byte for byte; and no leader epoch may
    have had two leaders.

    Watch for: all checks pass. To search for rare failures, run `python -m bench.random_faults --minutes 60`.
    """
    await cluster.configure("topic:__prober", {"flush.messages": "1"})
    await cluster.check()  # all records so far are synced now
    for _ in range(ROUNDS):
        # A round loses at most one disk, and the next round begins when that broker has caught up.
        faults = [*cluster.random.choices(FAULTS, k=FAULTS_PER_ROUND - 1), lose_disk]
        cluster.random.shuffle(faults)
        async with trio.open_nursery() as nursery:
            for fault in faults:
                nursery.start_soon(one, fault, cluster, cluster.random.choice(cluster.brokers))
                await trio.sleep(cluster.random.uniform(0, PAUSE_S_MAX))  # until the next fault
        await cluster.heal()
        await cluster.check()


async def one(fault: Callable[[Cluster, int], Awaitable[None]], cluster: Cluster, broker: int) -> None:
    """Inject one fault, and ignore errors: another fault may have just hit the broker, or keep it from catching up."""
    try:
        await fault(cluster, broker)
    except (ClusterError, NotInTime):
        pass


async def kill(cluster: Cluster, broker: int) -> None:
    await cluster.kill(broker)


async def kill_controller(cluster: Cluster, _broker: int) -> None:
    await cluster.kill("controller")


async def kill_leader(cluster: Cluster, _broker: int) -> None:
    await cluster.kill("leader:__prober/0")


async def terminate(cluster: Cluster, broker: int) -> None:
    await cluster.terminate(broker)


async def pause_briefly(cluster: Cluster, broker: int) -> None:
    await cluster.pause(broker, for_="200ms")


async def pause_beyond_the_session(cluster: Cluster, broker: int) -> None:
    await cluster.pause(broker, for_="1s")


async def bounce(cluster: Cluster, broker: int) -> None:
    await cluster.kill(broker)
    await cluster.restart(broker, within="1s")


async def lose_disk(cluster: Cluster, broker: int) -> None:
    await cluster.kill(broker, lose_disk=True)
    await cluster.restart(broker, within="1s")


async def cut_power(cluster: Cluster, broker: int) -> None:
    await cluster.kill(broker, power_cut=True)
    await cluster.restart(broker, within="1s")


async def cut_all_power(cluster: Cluster, _broker: int) -> None:
    await cluster.kill_together("all", power_cut=True)
    await cluster.restart("all", within="1s")


async def cut_off(cluster: Cluster, broker: int) -> None:
    await cluster.begin("cut", broker, for_ms=200)


async def cut_off_beyond_the_session(cluster: Cluster, broker: int) -> None:
    await cluster.begin("cut", broker, for_ms=1000)


async def cut_from_coordination(cluster: Cluster, broker: int) -> None:
    await cluster.begin("cut", broker, peers="coordination", for_ms=1000)


async def cannot_reach_coordination(cluster: Cluster, broker: int) -> None:
    await cluster.begin("cut", broker, peers="coordination", one_way=True, for_ms=1000)


async def cut_from_the_controller(cluster: Cluster, broker: int) -> None:
    await cluster.begin("cut", broker, peers="controller", for_ms=1000)


async def slow(cluster: Cluster, broker: int) -> None:
    await cluster.begin("slow", broker, delay_ms=30, jitter_ms=30, for_ms=1000)


async def restart_coordination(cluster: Cluster, _broker: int) -> None:
    await cluster.restart("coordination")


async def make_a_topic_again(cluster: Cluster, _broker: int) -> None:
    await cluster.delete_topic(AGAIN, within="5s")
    await cluster.create_topic(AGAIN, partitions=cluster.random.randint(1, 4), rf=3, within="5s")


FAULTS = (
    kill,
    kill_controller,
    kill_leader,
    terminate,
    pause_briefly,
    pause_beyond_the_session,
    bounce,
    bounce,
    cut_power,
    cut_all_power,
    make_a_topic_again,
    make_a_topic_again,
    restart_coordination,
    cut_off,
    cut_off_beyond_the_session,
    cut_from_coordination,
    cannot_reach_coordination,
    cut_from_the_controller,
    slow,
)
