"""The clients of one history, each in a process of its own."""

from collections.abc import Awaitable, Callable, Iterator
from functools import partial

from brokerdemo.kafka.errors import KafkaError
from tests.simulation.cluster import Cluster
from tests.simulation.parameters import INVOICES, ORDERS, SCRATCH
from tests.simulation.system.kernel import kernel
from tests.simulation.system.trio_process import TrioProcess

from .client import CLIENT_HOST, Client, Leader
from .ledger import Ledger
from .members import ClassicMember, ConsumerProtocolMember, Member, consume
from .offsets import commit_to_scratch
from .producers import look_up_and_delete, produce_idempotently, produce_without_retries
from .transactions import BillingService

BILLING, AUDIT = "billing", "audit"


class Workload:
    """Producers write orders, the group `billing` turns them into invoices, and the group `audit` reads the result.

    Attributes:
        groups: The topic of each group. A history may lack either group, which makes it faster.
        producers: The processes that end by themselves once `Ledger.is_writing` is False.
        members: The current process of each group member.
    """

    def __init__(self, cluster: Cluster, ledger: Ledger) -> None:
        self._cluster = cluster
        self._ledger = ledger
        self.groups: dict[str, str] = {}
        self.producers: list[TrioProcess] = []
        self.members: dict[str, TrioProcess] = {}

    def start(self) -> None:
        ledger, parameters = self._ledger, self._cluster.parameters
        outputs = [Leader(ORDERS, number) for number in range(parameters.partitions[ORDERS])]
        if kernel.random.random() < 0.4:
            outputs.append(Leader(INVOICES, 0))
        for number, where in enumerate(outputs):
            main = partial(produce_idempotently, ledger=ledger, where=where)
            self.producers.append(self._spawn(f"producer {number}", main))
        self.producers.append(self._spawn("plain", partial(produce_without_retries, ledger=ledger)))
        purged_topics = [topic for topic in (ORDERS, INVOICES, SCRATCH) if kernel.random.random() < 0.3]
        main = partial(look_up_and_delete, ledger=ledger, purged_topics=purged_topics)
        self.producers.append(self._spawn("janitor", main))
        if kernel.random.random() < 0.4:
            self.producers.append(self._spawn("bookmarks", partial(commit_to_scratch, ledger=self._ledger)))
        if kernel.random.random() < 0.6:
            self.groups[BILLING] = ORDERS
        if kernel.random.random() < 0.5:
            self.groups[AUDIT] = INVOICES if BILLING in self.groups else ORDERS
        for group in self.groups:
            for number in range(kernel.random.randint(1, 2)):
                self.start_member(f"{group} {number}")

    def subscriptions(self) -> Iterator[tuple[str, Leader]]:
        """Yield each group with each partition that it reads."""
        for group, topic in self.groups.items():
            for number in range(self._cluster.parameters.partitions[topic]):
                yield group, Leader(topic, number)

    def start_member(self, name: str) -> None:
        """Start or restart a group member, with either protocol. A group with both has to migrate between them."""
        group = name.split()[0]
        protocol = kernel.random.choice((ClassicMember, ConsumerProtocolMember))
        instance_id = name if kernel.random.random() < 0.3 else None

        async def main(client: Client) -> None:
            member: Member = protocol(client, self._ledger, group, self.groups[group], instance_id)
            await (BillingService(member).run() if group == BILLING else consume(member))

        self.members[name] = self._spawn(name, main)

    def _spawn(self, name: str, main: Callable[[Client], Awaitable[None]]) -> TrioProcess:
        async def run() -> None:
            try:
                await main(Client(self._cluster, name))
            except KafkaError as error:
                kernel.fail(str(error))

        return TrioProcess(name, CLIENT_HOST, run)
