"""A deterministic simulation of a `coordination.zab` ensemble, with a fake clock, network and disk.

The seed determines everything, so a run can be replayed exactly: delays, partitions, crashes between any two writes,
and how much of an unsynced write survives. The simulation checks four invariants:

* Each epoch has at most one leader.
* Two logs that contain the same txn agree on all txns before it.
* A committed txn is in the history of every later leader, and each member's tree matches its log.
* No member receives a packet that is invalid in its state.

Usage: `Simulation(seed=7).run(faults_ms=20_000)`
"""

import heapq
import random
from collections.abc import Callable
from dataclasses import dataclass, field

from coordination.zab.leader_election import Notification
from coordination.zab.membership import Address, Configuration, Member, Timing
from coordination.zab.peer_output import PeerOutput
from coordination.zab.quorum_peer import QuorumPeer
from tests.coordination.zab.simulated_member import Crash, Promises, SimulatedMember, Violation, encode_snapshot

RECOVERY_MS = 20_000


@dataclass
class Link:
    """A simulated quorum connection. Each of its `ends` is a (member id, incarnation) pair."""

    ends: tuple[tuple[int, int], tuple[int, int]]
    arrives_ms: list[int] = field(default_factory=lambda: [0, 0])
    """For each direction, the arrival time of the latest bytes. Later bytes must not overtake them."""
    is_open: bool = True


class Simulation:
    def __init__(
        self,
        seed: int,
        members: int = 3,
        observers: int = 0,
        *,
        crash_share: float = 0.01,
        fault_ms: int = 1500,
        disk_ms: int = 30,
        reconfig_share: float = 0.0,
        timing: Timing | None = None,
    ) -> None:
        """Create an ensemble of `members` voters and `observers` observers.

        `crash_share` is the probability of a crash just before or after a write other than a log append. `fault_ms` is
        the maximum interval between faults, and `disk_ms` is the duration of a slow append. `reconfig_share` is the
        fraction of writes that are reconfigs.
        """
        self.random = random.Random(seed)
        self.seed = seed
        self.timing = timing or Timing(tick_ms=200, init_limit=10, sync_limit=5)
        self._fault_ms = fault_ms
        self._faults_end = False
        self._disk_ms = disk_ms
        self._reconfig_share = reconfig_share
        self.now_ms = 0
        self.configuration = Configuration(
            {
                id_: Member(id_, Address(f"member{id_}", 2888), Address(f"member{id_}", 3888), observes=id_ > members)
                for id_ in range(1, members + observers + 1)
            }
        )
        self.promises = Promises()
        self.members = {
            id_: SimulatedMember(id_, self.configuration, self.timing, self.promises, self.random)
            for id_ in self.configuration.members
        }
        for member in self.members.values():
            member.crash_share = crash_share
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._event_count = 0
        self._links: dict[int, Link] = {}
        self._notifications: dict[tuple[int, int], Notification] = {}
        self._cut: set[frozenset[int]] = set()

    # --- time

    def after(self, delay_ms: int, act: Callable[[], None]) -> None:
        self._event_count += 1
        heapq.heappush(self._events, (self.now_ms + delay_ms, self._event_count, act))

    def _delay_ms(self) -> int:
        return self.random.choice((1, 1, 2, 3, 5, 30))

    def run(self, faults_ms: int = 5000) -> "Simulation":
        """Inject faults for `faults_ms`, then wait for the ensemble to recover.

        Raises `Violation` if an invariant fails.
        """
        for member in self.members.values():
            self.after(self.random.randint(0, 300), lambda member=member: self._start(member))  # type: ignore[misc]
        self.after(500, self._fault)
        self.after(100, self._load)
        self._run_until(faults_ms)
        self._end_faults()
        for _ in range(RECOVERY_MS // 200):
            self._run_until(self.now_ms + 200)
            if self._is_recovered():
                return self
        states = [member.peer.state.name.lower() for member in self.members.values() if member.peer is not None]
        raise Violation(f"{RECOVERY_MS} ms after the last fault the members are {states}")

    def _run_until(self, end_ms: int) -> None:
        while self._events[0][0] <= end_ms:
            self.now_ms, _, act = heapq.heappop(self._events)
            for member in self.members.values():
                if member.peer is not None:
                    member.peer.now_ms = self.now_ms
            act()
        self.now_ms = end_ms

    def _end_faults(self) -> None:
        self._faults_end = True
        self._heal()
        for member in self.members.values():
            member.crash_share = 0.0
            self._start(member)

    def _is_recovered(self) -> bool:
        """Return True if there is one leader, all others follow it, and every member has applied a txn of its epoch."""
        leaders = [member for member in self.members.values() if member.leads]
        if len(leaders) != 1 or not all(member.leads or member.serves for member in self.members.values()):
            return False
        return all(
            member.tree.last_zxid > leaders[0].peer.output.current_epoch << 32 for member in self.members.values()
        )  # type: ignore[union-attr]

    def _load(self) -> None:
        """Generate client writes, and schedule the next round."""
        for member in self.members.values():
            if member.leads and self._reconfig_share and self.random.random() < self._reconfig_share:
                member.reconfigure()
            elif member.leads:
                member.propose(self.random.randint(1, 4))
            elif member.serves and self.random.random() < 0.2:
                member.peer.learner.forward(1, 1, 1, b"", ())  # type: ignore[union-attr]
            self._carry_out(member)
        self.after(self.random.randint(1, 150), self._load)

    def _fault(self) -> None:
        if self._faults_end:
            return
        what = self.random.random()
        member = self.random.choice(list(self.members.values()))
        if what < 0.5:
            self._crash(member)
            self.after(self.random.choice((1, 50, 700)), lambda: self._start(member))
        elif what < 0.6:
            for each in self.members.values():
                self._crash(each)
                self.after(self.random.choice((1, 50, 700)), lambda each=each: self._start(each))  # type: ignore[misc]
        elif what < 0.8:
            self._cut = {frozenset((member.id, other)) for other in self.members if self.random.random() < 0.7}
            self.after(self.random.choice((100, 2000)), self._heal)
        else:
            for link in [*self._links.values()]:
                if self.random.random() < 0.5:
                    self._break(link)
        self.after(self.random.randint(20, self._fault_ms), self._fault)

    def _heal(self) -> None:
        self._cut = set()

    # --- processes

    def _start(self, member: SimulatedMember) -> None:
        if member.peer is None:
            member.start(self.now_ms)
            for other in self.members.values():
                if other.peer is not None and other is not member:
                    other.peer.member_connected(member.id)
                    member.peer.member_connected(other.id)  # type: ignore[attr-defined]
            self._tick(member, member.life)
            self._carry_out(member)

    def _crash(self, member: SimulatedMember) -> None:
        if member.peer is None:
            return
        member.crash()
        for link in [*self._links.values()]:
            if (member.id, member.life) in link.ends:
                self._break(link)
        for other in self.members.values():
            self._event(other, self._delay_ms(), lambda peer: peer.member_disconnected(member.id))

    def _event(self, member: SimulatedMember, delay_ms: int, act: Callable[[QuorumPeer], None]) -> None:
        """Schedule `act` on a member's peer. It is dropped if the member crashes before then."""
        life = member.life

        def happen() -> None:
            if member.peer is not None and member.life == life:
                act(member.peer)
                self._carry_out(member)

        self.after(delay_ms, happen)

    def _tick(self, member: SimulatedMember, life: int) -> None:
        if member.peer is not None and member.life == life:
            member.peer.tick()
            self._carry_out(member)
            self.after(25, lambda: self._tick(member, life))

    def _carry_out(self, member: SimulatedMember) -> None:
        """Execute the pending output of a member's peer, as `EnsembleMember` does."""
        while member.peer is not None:
            member.decide_requests()
            output = member.peer.output.take()
            if not any((output.notify, output.send, output.write, output.deliver, output.snapshots, output.close)):
                if output.connect is not None:
                    self._connect(member, output.connect)
                return
            try:
                self._carry_out_one(member, output)
            except Crash:
                self._crash(member)
                self.after(self.random.choice((1, 50, 700)), lambda: self._start(member))

    def _carry_out_one(self, member: SimulatedMember, output: PeerOutput) -> None:
        for other, notification in output.notify:
            self._notify(member.id, other, notification)
        if output.connect is not None:
            self._connect(member, output.connect)
        for connection, data in output.send:
            self._send(member, connection, data)
        first = output.write_index - len(output.write) + 1
        for index, write in enumerate(output.write, first):
            member.write(index, write)
        if output.write:
            member.disk_free_ms = max(member.disk_free_ms, self.now_ms) + self.random.choice((1, 2, self._disk_ms))
            delay_ms = member.disk_free_ms - self.now_ms
            self._event(member, delay_ms, lambda peer: self._persisted(member, peer, output.write_index))
        for delivery in output.deliver:
            member.deliver(delivery)
        for connection in output.snapshots:
            self._send_snapshot(member, connection)
        for connection in output.close:
            if connection in self._links:
                self._break(self._links[connection])

    def _persisted(self, member: SimulatedMember, peer: QuorumPeer, index: int) -> None:
        member.finish_writes(index)
        peer.output.persisted(index)

    def _send_snapshot(self, member: SimulatedMember, connection: int) -> None:
        """Send a snapshot after a delay, so that it is fuzzy and contains txns that are also sent after it."""

        def send(peer: QuorumPeer) -> None:
            self._send(member, connection, encode_snapshot(member.tree.txns))
            peer.snapshot_sent(connection)

        self._event(member, self._delay_ms(), send)

    # --- network

    def _is_cut(self, one: int, other: int) -> bool:
        return frozenset((one, other)) in self._cut

    def _notify(self, sender: int, receiver: int, notification: Notification) -> None:
        """Queue a notification. It replaces any undelivered one from the same sender to the same receiver."""
        is_queued = (sender, receiver) in self._notifications
        self._notifications[sender, receiver] = notification
        if not is_queued:
            self.after(self._delay_ms(), lambda: self._deliver_notification(sender, receiver))

    def _deliver_notification(self, sender: int, receiver: int) -> None:
        member = self.members[receiver]
        if member.peer is None or self._is_cut(sender, receiver) or self.random.random() < 0.1:
            self.after(50, lambda: self._deliver_notification(sender, receiver))  # retry, as if after reconnecting
            return
        member.peer.notified(sender, self._notifications.pop((sender, receiver)))
        self._carry_out(member)

    def _connect(self, member: SimulatedMember, leader_id: int) -> None:
        leader = self.members[leader_id]
        if leader.peer is None or self._is_cut(member.id, leader_id):
            self._event(member, self._delay_ms(), lambda peer: peer.leader_unreachable())
            return
        self._event_count += 1
        number = self._event_count
        link = self._links[number] = Link(((member.id, member.life), (leader_id, leader.life)))
        link.arrives_ms = [self.now_ms + 1, self.now_ms + 1]
        self._event(leader, 1, lambda peer: peer.learner_connected(number))
        self._event(member, 1, lambda peer: peer.leader_connected(number))

    def _send(self, member: SimulatedMember, number: int, data: bytes) -> None:
        """Deliver `data` over a link in order, split at a random position and after random delays."""
        link = self._links.get(number)
        if link is None or not data:
            return
        direction = link.ends.index((member.id, member.life))
        receiver = self.members[link.ends[1 - direction][0]]
        cut = self.random.randint(1, len(data))
        for part in filter(None, (data[:cut], data[cut:])):
            arrives_ms = link.arrives_ms[direction] = max(link.arrives_ms[direction], self.now_ms + self._delay_ms())
            self._arrive(number, member.id, receiver, arrives_ms - self.now_ms, part)

    def _arrive(self, number: int, sender: int, receiver: SimulatedMember, delay_ms: int, data: bytes) -> None:
        def arrive(peer: QuorumPeer) -> None:
            if number in self._links:
                peer.receive(number, data)

        self._event(receiver, delay_ms, arrive)

    def _break(self, link: Link) -> None:
        for number, each in [*self._links.items()]:
            if each is link:
                del self._links[number]
                for id_, life in link.ends:
                    member = self.members[id_]
                    if member.life == life:
                        self._event(member, self._delay_ms(), lambda peer, n=number: peer.disconnected(n))  # type: ignore[misc]
