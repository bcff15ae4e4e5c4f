"""Random faults and administrative operations, several at a time, with a full check after each round."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import trio

from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.kafka.api.metadata import METADATA, MetadataRequest, MetadataRequestTopic
from brokerdemo.kafka.client import admin
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.scenario import Cluster, ClusterError, Code, NotInTime, scenario
from brokerdemo.testing.harness.observation.convergence import converged, observe

ROUNDS = 2
FAULTS_PER_ROUND = 6
OPERATIONS_PER_ROUND = 4
AGAIN, LARGE = "made-again", "large"
PAUSE_S_MAX = 0.3
"""The longest pause between two faults. A failover takes about 50 ms, so some faults interrupt one."""
DRAIN_WITHIN_MS = 40_000

Action = Callable[[Cluster, int], Awaitable[None]]


@scenario(
    brokers=5,
    topics={AGAIN: (3, 3), LARGE: (15, 3)},
    session_timeout="600ms",
    load="300/s",
    thresholds={"acked_lost": "count==0", "duplicates": "count==0"},
    timeout="180s",
    settings={"leader.imbalance.check.interval.seconds": "1"},
    needs=["network", "disk", "coordination", "log_comparison"],
)
async def random_faults(cluster: Cluster) -> None:
    """Brokers are killed, paused and cut off, lose power and lose a disk, in random order, while a client writes.

    Meanwhile an operator creates and deletes topics, moves replicas, changes settings, and adds, drains and restarts
    brokers.

    Hand-written scenarios cannot cover every order of failures. The seed of a run fixes the faults and their order; the
    timing of the processes decides the rest. Each round ends with all brokers running. Then every acknowledged record
    must be at its offset, once and in order; the replicas must be identical, byte for byte; and no leader epoch may
    have had two leaders. The cluster must also finish its work by itself: every topic has leaders, no move is pending,
    every broker has replicas, no more events occur, and no process stays busy.

    Watch for: all checks pass. To search for rare failures, add `--repeat 100` and a new `--seed`.
    """
    await cluster.configure("topic:__prober", {"flush.messages": "1"})
    await cluster.check()  # all records so far are synced now
    before = await observe(cluster)
    emptied: set[int] = set()  # a drain that fails keeps the moves that it has made
    for _ in range(ROUNDS):
        # A round loses at most one disk, and the next round begins when that broker has caught up.
        actions = [*cluster.random.choices(FAULTS, k=FAULTS_PER_ROUND - 1), lose_disk]
        actions += cluster.random.choices(OPERATIONS, k=OPERATIONS_PER_ROUND)
        cluster.random.shuffle(actions)
        async with trio.open_nursery() as operations:
            async with trio.open_nursery() as faults:
                for action in actions:
                    broker = cluster.random.choice(cluster.brokers)
                    if action is drain:
                        emptied.add(broker)
                    (operations if action in OPERATIONS else faults).start_soon(one, action, cluster, broker)
                    await trio.sleep(cluster.random.uniform(0, PAUSE_S_MAX))  # until the next fault
            await one(heal, cluster, 0)  # operations may be waiting for a broker to return
        await cluster.heal()
        await converged(cluster, before, emptied=emptied)
        await cluster.check()


async def one(action: Action, cluster: Cluster, broker: int) -> None:
    """Run one action, and ignore a clear error: a fault may have just hit the broker, or keep it from catching up."""
    try:
        await action(cluster, broker)
    except ClusterError as error:
        if error.code == Code.BUG or (action is drain and error.code == Code.TIMED_OUT):
            raise AssertionError(f"{action.__name__} of broker {broker}: {error}") from error
    except NotInTime:
        pass


async def heal(cluster: Cluster, _broker: int) -> None:
    await cluster.heal()


# --- faults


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


async def pause_coordination(cluster: Cluster, _broker: int) -> None:
    await cluster.pause("coordination", for_=cluster.random.choice(("200ms", "500ms", "1s")))


async def pause_controller(cluster: Cluster, _broker: int) -> None:
    await cluster.pause("controller", for_="1s")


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
    pause_controller,
    pause_coordination,
    pause_coordination,
    restart_coordination,
    cut_off,
    cut_off_beyond_the_session,
    cut_from_coordination,
    cannot_reach_coordination,
    cut_from_the_controller,
    slow,
)


# --- administrative operations


@asynccontextmanager
async def admin_client(cluster: Cluster) -> AsyncIterator[admin.AdminClient]:
    """Yield a Kafka admin client. A request that is rejected ends the block."""
    async with admin.connected((broker["host"], broker["port"]) for broker in cluster.view.status["brokers"]) as client:
        with suppress(KafkaError):
            yield client


async def make_a_topic_again(cluster: Cluster, _broker: int) -> None:
    await cluster.delete_topic(AGAIN, within="5s")
    await cluster.create_topic(AGAIN, partitions=cluster.random.randint(1, 4), rf=3, within="5s")


async def create_automatically(cluster: Cluster, broker: int) -> None:
    request = MetadataRequest(topics=[MetadataRequestTopic(name=f"auto-{broker}")], allow_auto_topic_creation=True)
    async with admin_client(cluster) as client:
        await client.ask(METADATA, request, lambda _response: [], broker=broker)


async def create_internal_topics(cluster: Cluster, _broker: int) -> None:
    async with admin_client(cluster) as client:
        await client.create_internal_topics()


async def add_partitions(cluster: Cluster, _broker: int) -> None:
    async with admin_client(cluster) as client:
        _, partitions = await client.cluster()
        await client.create_partitions(LARGE, sum(topic == LARGE for topic, _ in partitions) + 3)


async def reassign(cluster: Cluster, _broker: int) -> None:
    # A broker that is down gets no share of a topic that an operator has placed, so LARGE is left to the controller.
    partition = cluster.random.choice((AGAIN, "__prober")), 0
    async with admin_client(cluster) as client:
        await client.move({partition: cluster.random.sample(cluster.brokers, 3)})


async def add(cluster: Cluster, _broker: int) -> None:
    await AsyncControlClient(cluster.place.socket_path).call("add")


async def drain(cluster: Cluster, broker: int) -> None:
    client = AsyncControlClient(cluster.place.socket_path)
    await client.call("remove", targets=[broker], drain=True, within_ms=DRAIN_WITHIN_MS)


async def restart_all(cluster: Cluster, _broker: int) -> None:
    await cluster.restart("all", within="5s")


async def change_a_setting(cluster: Cluster, _broker: int) -> None:
    await cluster.config.set("cluster", {"reassign.delay.ms": cluster.random.choice(("0", "500"))}, within="5s")


OPERATIONS = (
    make_a_topic_again,
    make_a_topic_again,
    create_automatically,
    create_internal_topics,
    add_partitions,
    reassign,
    add,
    drain,
    drain,
    restart_all,
    change_a_setting,
)
