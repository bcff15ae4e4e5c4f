"""Random histories of one group whose members speak both protocols, so that it is converted back and forth.

Members join, leave and expire, responses are lost, and coordinators fail over with uncommitted writes. The invariants:

* Once a member is told that it owns a partition, no commit that a former owner could have sent for it is accepted.
* A coordinator that loads the records serves the same offsets, and expires none sooner.
"""

from random import Random
from typing import Any

import pytest

from brokerdemo.broker.core.coordinator.group.group import Join
from brokerdemo.broker.core.coordinator.group.group_metadata_manager import AnyGroup, GroupMetadataManager
from brokerdemo.broker.core.coordinator.group.offset_expiry import keys_of_expired_groups
from brokerdemo.broker.core.coordinator.group.records import Changes, GroupValue, OffsetKey, OffsetValue, records_of
from brokerdemo.kafka.api.group_membership import (
    LEAVE,
    LEAVE_FOR_A_WHILE,
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
    MemberIdentity,
    SyncGroupRequest,
    SyncGroupRequestAssignment,
    assigned_partitions,
    encode_assignment,
    owned_partitions,
)
from brokerdemo.kafka.errors import ErrorCode
from tests.brokerdemo.histories import seeds

from .classic_consumers import CooperativeConsumer
from .consumer_members import GROUP, REBALANCE_MS, SESSION_MS, Asked, Consumer, Coordinator

PARTITIONS = range(6)
TOPIC_ID = b"orders".ljust(16)
SEEDS_PER_TEST = 200
STEPS = 25


class TimedCoordinator(Coordinator):
    """A coordinator that records the time of each group's last write, as the broker does. Offsets expire by it."""

    def process_outputs(self, group: AnyGroup) -> None:
        for write in group.writes:
            group.changed_ms = self.now_ms
            for _, value in write.changes:
                if isinstance(value, GroupValue):
                    value.changed_ms = self.now_ms
        super().process_outputs(group)


class ClassicClient(CooperativeConsumer):
    """A classic consumer, eager or cooperative, that sends one request at a time."""

    def __init__(self, coordinator: Coordinator, name: str, instance: str | None, *, eager: bool) -> None:
        super().__init__(coordinator, name)
        self.instance, self.eager = instance, eager
        self.asked: object = None
        self.must_join = True
        self.unsynced: JoinGroupResponse | None = None

    def send(self) -> None:
        """Send the request that is due: SyncGroup, JoinGroup or Heartbeat."""
        group, now_ms = self.group, self.coordinator.now_ms
        if self.unsynced is not None:
            self.asked = asked = Asked(self)  # type: ignore[arg-type]
            parts = assign(self.unsynced)
            sync = SyncGroupRequest(
                group_id=GROUP, generation_id=self.generation, member_id=self.member_id, assignments=parts
            )
            group.sync(sync, asked, now_ms)
        elif self.must_join or self.check(self.heartbeat()):
            self.asked = asked = Asked(self)  # type: ignore[arg-type]
            # As in Kafka, a mixed group readmits an expired member, so only the member can notice its expiry.
            if self.eager or self.member_id not in group.members:
                self.numbers = []
            join = JoinGroupRequest(
                group_id=GROUP,
                session_timeout_ms=SESSION_MS,
                rebalance_timeout_ms=REBALANCE_MS,
                member_id=self.member_id,
                group_instance_id=self.instance,
                protocol_type="consumer",
                protocols=[JoinGroupRequestProtocol(name="range", metadata=self.subscription())],
            )
            group.join(Join(join, 5, self.name, "/127.0.0.1", f"{self.name}-{now_ms}", asked), now_ms)
        self.coordinator.process_outputs(group)

    def check(self, error: ErrorCode) -> bool:
        """Return True if the member must rejoin after `error`. A fenced member gives up its partitions."""
        if error in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_INSTANCE_ID):
            self.member_id, self.numbers = "", []
        elif error is ErrorCode.ILLEGAL_GENERATION:
            self.numbers = []
        self.must_join = error != ErrorCode.NONE
        return self.must_join

    def receive(self, response: Any) -> None:
        self.asked = self.unsynced = None
        if response.error_code is ErrorCode.MEMBER_ID_REQUIRED:
            self.member_id = response.member_id
        if self.check(response.error_code):
            return
        if isinstance(response, JoinGroupResponse):
            self.member_id, self.generation, self.unsynced = response.member_id, response.generation_id, response
        else:
            before, self.numbers = self.numbers, [number for _, number in assigned_partitions(response.assignment)]
            self.must_join = not set(before) <= set(self.numbers)  # to report the revocation

    def lose(self) -> None:
        self.asked, self.unsynced, self.must_join = None, None, True

    def leave(self) -> None:
        group = self.group
        group.leave(MemberIdentity(member_id=self.member_id, group_instance_id=self.instance), self.coordinator.now_ms)
        self.coordinator.process_outputs(group)


def assign(joined: JoinGroupResponse) -> list[SyncGroupRequestAssignment]:
    """Return the leader's round-robin assignment, without the partitions that another member has yet to revoke."""
    owners = {number: member.member_id for member in joined.members for _, number in owned_partitions(member.metadata)}
    parts = []
    for index, name in enumerate(member.member_id for member in joined.members):
        numbers = [number for number in PARTITIONS[index :: len(joined.members)] if owners.get(number, name) == name]
        parts.append(SyncGroupRequestAssignment(member_id=name, assignment=encode_assignment({"orders": numbers})))
    return parts


Client = Consumer | ClassicClient
Commit = tuple[str, int, int]  # member id, epoch and partition


class History:
    """One random history. `sent` holds every commit that a member could have sent, and `late` those that must fail."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.coordinator = TimedCoordinator(orders=len(PARTITIONS))
        self.sent: set[Commit] = set()
        self.late: set[Commit] = set()
        # The group is converted often with one member of the consumer protocol, and revokes repeatedly with several.
        classic, consumer = random.choice(((2, 1),) * 6 + ((1, 2), (2, 2), (0, 4)))
        self.names = [f"classic{n}" for n in range(classic)] + [f"consumer{n}" for n in range(consumer)]
        self.speeds = [4, 1, 6, 4][: len(self.names)]  # the slow member lags behind the epoch and delays rebalances
        self.static = {name for name in self.names if random.random() < 0.15}
        self.clients = {name: self.start(name) for name in self.names}
        self.commit_offset(0)
        for name in self.names[:classic] * 5:  # start from a classic group
            self.poll(self.clients[name])

    def start(self, name: str, member_id: str | None = None) -> Client:
        instance = name if name in self.static else None
        if name.startswith("classic"):
            return ClassicClient(self.coordinator, name, instance, eager=self.random.random() < 0.25)
        return Consumer(self.coordinator, member_id or f"{name}-{self.coordinator.now_ms}", "orders", instance=instance)

    def restart(self, name: str, *, leaves: bool, keeps_id: bool) -> None:
        """Replace a client, which leaves or crashes. Only the consumer protocol lets the new one keep the member id."""
        client = self.clients[name]
        if leaves and isinstance(client, Consumer):
            client.send(LEAVE_FOR_A_WHILE if client.instance and self.random.random() < 0.5 else LEAVE)
        elif leaves:
            client.leave()
        client.lose()
        self.clients[name] = self.start(name, client.member_id if keeps_id else None)

    def commit_offset(self, number: int) -> None:
        coordinator, now_ms = self.coordinator, self.coordinator.now_ms
        value = OffsetValue(offset=now_ms, metadata="", commit_timestamp_ms=now_ms, topic_id=TOPIC_ID)
        offsets: Changes = [(OffsetKey(group=GROUP, topic="orders", partition=number), value)]
        records = records_of(offsets, now_ms)
        coordinator.commit()
        coordinator.log += records
        coordinator.shard.note(records)
        coordinator.shard.commit(offsets)

    def deliver(self) -> None:
        """Deliver or lose each response, and note the commits that its receiver can now send."""
        answers, self.coordinator.answers = self.coordinator.answers, []
        for asked, response in answers:
            client = asked.sender
            if asked is not client.asked:
                continue
            if self.random.random() < 0.05:
                client.lose()
                continue
            before = set(client.numbers)
            client.receive(response)
            if response.error_code or isinstance(response, JoinGroupResponse):
                continue
            if isinstance(client, Consumer):
                client.follow()
            member_id, owned = client.member_id, set(client.numbers)
            epoch = client.epoch if isinstance(client, Consumer) else client.generation
            self.late |= {commit for commit in self.sent if commit[0] != member_id and commit[2] in owned - before}
            # A member also commits what it revokes. As in Kafka, a converted classic group accepts that late.
            revoked = set() if self.coordinator.shard.group(GROUP).type_name == "classic" else before - owned
            self.sent |= {(member_id, epoch, number) for number in owned | revoked}

    def poll(self, client: Client) -> None:
        """Let a client send its next request, and SyncGroup after JoinGroup. Some writes stay uncommitted."""
        self.coordinator.pass_ms(1)
        if client.asked is None:
            client.send()
        if self.random.random() < 0.9:
            self.coordinator.commit()
        self.deliver()
        if isinstance(client, ClassicClient) and client.unsynced and not client.asked:
            self.poll(client)

    def step(self) -> None:
        """Perform one random action."""
        random, coordinator = self.random, self.coordinator
        coordinator.pass_ms(1)
        (name,) = random.choices(self.names, self.speeds)
        client, group = self.clients[name], coordinator.shard.group(GROUP)
        match random.randrange(40):
            case 0:
                coordinator.die(stored=random.randint(0, len(coordinator.pending)))
                for client in self.clients.values():
                    if client.asked is not None:
                        client.lose()
            case 1:
                coordinator.pass_ms(random.choice((SESSION_MS - 5, 2 * SESSION_MS)))
            case 2 | 3 | 4:
                self.restart(random.choice(self.names), leaves=random.random() < 0.8, keeps_id=False)
            case 6 if client.numbers:
                self.commit_offset(random.choice(client.numbers))
            case action if action == 5 or (action < 15 and group.is_idle):
                Consumer(coordinator, "rejected", regex="(").send()
                coordinator.commit()
            case action if action < 25 and name == self.names[-1] and client.member_id in group.members:
                self.restart(name, leaves=True, keeps_id=True)
            case _:
                self.poll(client)
        self.deliver()

    # --- invariants

    def late_commits_are_rejected(self) -> None:
        group, now_ms = self.coordinator.shard.group(GROUP), self.coordinator.now_ms
        for commit in self.late:
            member_id, epoch, number = commit
            assert group.commit_error(member_id, None, epoch, now_ms, [(TOPIC_ID, number)]), commit
            assert group.txn_commit_error(member_id, None, epoch, [(TOPIC_ID, number)]), commit

    def offsets_survive_a_reload(self) -> None:
        coordinator = self.coordinator
        shard, group = coordinator.shard, coordinator.shard.group(GROUP)
        if coordinator.pending or not group.is_idle:
            return  # only the offsets of an idle group expire
        reloaded = GroupMetadataManager(0, context=coordinator.cluster)
        reloaded.note(coordinator.log)
        assert reloaded.load(coordinator.now_ms) == 0
        assert reloaded.offsets == shard.offsets
        assert not keys_of_expired_groups(reloaded, group.changed_ms, 0), "the offsets expire sooner"


@pytest.mark.parametrize("first_seed", seeds(SEEDS_PER_TEST)[::SEEDS_PER_TEST])
def test_late_commits_are_rejected_and_offsets_survive_a_reload(first_seed: int) -> None:
    for seed in range(first_seed, first_seed + SEEDS_PER_TEST):
        history = History(Random(seed))
        try:
            for _ in range(STEPS):
                history.step()
                history.late_commits_are_rejected()
                history.offsets_survive_a_reload()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}") from error
