"""The checks that every stop of an external broker passes first: a kill, a pause, a shutdown and a restart."""

from collections.abc import Collection

from brokerdemo.client.admin import AdminClient
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.notices import Harm, Warnings
from brokerdemo.external.observer import Observer
from brokerdemo.observe.events import some
from brokerdemo.observe.fault_kinds import processes_name
from brokerdemo.observe.model.state import MIN_ISR


class Guards:
    """Refuses a stop that would end the controllers' quorum, and warns of one that harms other people's topics."""

    def __init__(self, observer: Observer, admin: AdminClient, warnings: Warnings) -> None:
        self.earlier_topics: Collection[str] = ()
        """The topics that existed before the run. They are somebody else's, even if a target names them."""
        self._observer = observer
        self._metadata = observer.metadata
        self._admin = admin
        self._warnings = warnings

    def check_quorum(self, down: int) -> None:
        """Raise ClusterError if the KRaft controllers could lack a majority while `down` brokers are down."""
        voters = self._observer.voters
        left, needed = len(voters) - min(down, len(voters & self._metadata.addresses.keys())), len(voters) // 2 + 1
        if voters and left < needed:
            what = f"this stops {down} brokers at once, which could leave {left} of {len(voters)} controllers"
            raise ClusterError(Code.SCENARIO_BROKEN, what, f"their quorum needs {needed}")

    async def check_stop(self, brokers: Collection[int], down: Collection[int]) -> None:
        """Check a stop of `brokers` while those in `down` are down already, whoever has stopped them."""
        stopped = {*down, *brokers}
        self.check_quorum(len(stopped & self._observer.voters))
        left_in_sync: dict[str, int] = {}
        for (topic, _), partition in self._metadata.state.partitions.items():
            is_own = topic in self._metadata.followed and topic not in self.earlier_topics
            if not is_own and not set(brokers).isdisjoint(partition.isr):
                left = len(set(partition.isr) - stopped)
                left_in_sync[topic] = min(left, left_in_sync.get(topic, left))
        stopping = f"stopping {processes_name(sorted(brokers))}"
        if offline := sorted(topic for topic, left in left_in_sync.items() if not left):
            self._warnings.add(f"{stopping} takes partitions of other topics offline: {some(offline)}", Harm.OFFLINE)
        online = sorted(left_in_sync.keys() - offline)
        min_isr = await self._admin.topic_setting(online, MIN_ISR) if online else {}
        if rejecting := [topic for topic in online if topic in min_isr and left_in_sync[topic] < int(min_isr[topic])]:
            effect = f"leaves other topics below their {MIN_ISR}, so they reject writes with acks=all"
            self._warnings.add(f"{stopping} {effect}: {some(rejecting)}", Harm.REJECTS_WRITES)
        if unknown := [topic for topic in online if topic not in min_isr]:
            self._warnings.add(f"a stop may block writes to {some(unknown)}: the client may not read their {MIN_ISR}")
