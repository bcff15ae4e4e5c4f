"""Takes fresh readings of an external cluster, and finds out what the client may not see. It changes nothing."""

import secrets
from collections.abc import Callable
from collections.abc import Set as AbstractSet

import trio

from brokerdemo.client.admin import AdminClient
from brokerdemo.external.guards import Controllers, Reading, Refusal
from brokerdemo.external.notices import Progress
from brokerdemo.external.observer import Observer
from brokerdemo.external.reconciler import Phase, Reconciler
from brokerdemo.external.witness import Witness
from brokerdemo.kafka.api.metadata import (
    ALTER,
    DESCRIBE_CLUSTER,
    DescribeClusterRequest,
)
from brokerdemo.observe.model.settings import MIN_ISR

READ_AGAIN_S = 0.5


class Inspector:
    """Reads the state that the guards and the report need."""

    def __init__(self, observer: Observer, witness: Witness, admin: AdminClient, reconciler: Reconciler) -> None:
        self.earlier_topics: AbstractSet[str] = frozenset()
        """The topics that existed before the run. They are somebody else's, even if a target names them."""
        self._observer = observer
        self._metadata = observer.metadata
        self._witness = witness
        self._admin = admin
        self._reconciler = reconciler

    async def read(self, since_s: float | None = None) -> Reading:
        """Read the cluster now. A voter that is not a broker must have fetched after `since_s`, if that is given."""
        metadata = self._metadata
        controllers = await self._controllers(since_s) if self._observer.is_kraft else None
        await self._observer.read_all_topics()
        min_isr = await self._admin.topic_setting(sorted(metadata.topic_ids), MIN_ISR) if metadata.topic_ids else {}
        # Ask the brokers last, so that no time passes between their responses and the command.
        serving = await self._witness.serving(metadata.addresses.keys() - self._absent())
        foreign = {broker.id for broker in self._reconciler.brokers.values() if broker.phase is Phase.FOREIGN}
        return Reading(
            # A broker that was down before the run is known only by its replicas.
            brokers=set(metadata.addresses).union(*(one.replicas for one in metadata.state.partitions.values())),
            serving=serving - self._absent(),
            stopped_by_run=self._absent() - foreign,
            controllers=controllers,
            partitions=dict(metadata.state.partitions),
            min_isr={topic: int(value) for topic, value in min_isr.items()},
            own_topics=metadata.followed - self.earlier_topics,
            earlier_topics=self.earlier_topics,
        )

    def _absent(self) -> set[int]:
        return {broker.id for broker in self._reconciler.brokers.values() if not broker.is_up}

    async def _controllers(self, since_s: float | None) -> Controllers:
        observer, caught_up = self._observer, None
        if (quorum := await observer.read_quorum()) is not None:
            # The witness shows at once that a broker has died. For another voter, only a new fetch shows that it lives.
            separate = quorum.voters - self._metadata.addresses.keys()
            is_mixed = separate != quorum.voters
            caught_up = quorum.caught_up
            if since_s is not None and is_mixed:
                caught_up -= {voter for voter in separate if quorum.fetched_s.get(voter, since_s) < since_s}
        return Controllers(voters=observer.voters, caught_up=caught_up, is_hidden=observer.is_quorum_hidden)

    async def read_until_safe(self, check: Callable[[Reading], Refusal | None]) -> Reading:
        """Return a fresh reading that passes a check. Raise the refusal's error if waiting does not help."""
        began_s, progress = trio.current_time(), Progress()
        while refusal := check(reading := await self.read(began_s)):
            if trio.current_time() >= began_s + refusal.wait_s:
                raise refusal.error
            progress.waiting_for(f"up to {refusal.wait_s:g} s, because {refusal.error.what}")
            await trio.sleep(READ_AGAIN_S)
        return reading

    async def limits(self) -> list[str]:
        """Return a sentence for each thing that the guards or the cleanup need, and the client may not see or do."""
        limits = []
        # Kafka omits forbidden topics from a listing without an error, so ask for a name that only a wildcard matches.
        if await self._admin.is_forbidden(f"{secrets.token_hex(8)}.brokerdemo"):
            limits.append("a stop may block topics that the client cannot see (it lacks Describe on all topics)")
        if self._observer.is_quorum_hidden:
            limits.append(
                "the controllers' quorum cannot be checked, so only one broker may be down at a time "
                "(the client lacks Describe on the cluster)"
            )
        elif self._observer.is_kraft and not await self._may_elect():
            limits.append("the leaders cannot be restored after the run (the client lacks Alter on the cluster)")
        return limits

    async def _may_elect(self) -> bool:
        request = DescribeClusterRequest(include_cluster_authorized_operations=True)
        return bool((await self._admin.ask(DESCRIBE_CLUSTER, request)).cluster_authorized_operations & ALTER)
