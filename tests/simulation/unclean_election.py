"""The one operation that gives up committed records on purpose: `brokerdemo elect --unclean`."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

import trio

import coordination
from brokerdemo.broker import znodes

from .cluster import Cluster, host_of
from .impairments import impaired
from .operations import write_znodes
from .system.kernel import kernel
from .system.network import ANY_HOST, CUT, LinkFault
from .system.trio_process import until


async def elect_outdated_broker(cluster: Cluster) -> None:
    """Let one broker fall behind, take down all others, elect it for some partitions, and bring the others back."""
    stored, rng = cluster.stored, kernel.random
    outdated = rng.choice(list(cluster.brokers))
    with _down(cluster, outdated):
        await trio.sleep(rng.uniform(0.5, 3) * cluster.parameters.session_s)
        others = ExitStack()
        for broker_id in cluster.brokers.keys() - {outdated}:
            others.enter_context(_down(cluster, broker_id))
    with others:
        await until(lambda: stored.broker_epochs.keys() == {outdated})
        chosen = [each for each in stored.partitions.values() if rng.random() < 0.8]
        request = znodes.ElectionRequest(frozenset((each.topic, each.key[1]) for each in chosen), unclean=True)
        kernel.note("history", f"requests an unclean election of {', '.join(map(str, chosen))}")
        cluster.unclean_elections.update(each.key for each in chosen)

        async def write(zk: coordination.Client) -> None:
            with suppress(coordination.NodeExistsError):  # an earlier attempt has succeeded
                await zk.create(znodes.PREFERRED_REPLICA_ELECTION, request.encode())

        await write_znodes(write)
        await until(lambda: znodes.PREFERRED_REPLICA_ELECTION not in stored.tree.nodes)
        cluster.unclean_elections.clear()
        await trio.sleep(rng.choice((0, 0.1, 1)) * cluster.parameters.session_s)


@contextmanager
def _down(cluster: Cluster, broker_id: int) -> Iterator[None]:
    """Kill a broker, or isolate it so that it keeps the state in its memory."""
    if kernel.random.random() < 0.5:
        cluster.kill(cluster.brokers[broker_id])
        yield
        cluster.start(broker_id)
    else:
        with impaired(LinkFault(host_of(broker_id), ANY_HOST, CUT), LinkFault(ANY_HOST, host_of(broker_id), CUT)):
            yield
