"""Three `QuorumPeer`s for the transcripts. Every message and every write takes 1 ms, and each is recorded as a line.

It injects only the faults that a transcript names. Random faults belong to `tests/simulation`.
"""

import heapq
import itertools
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

from coordination.zab.leader_election import Notification, ServerState
from coordination.zab.learner_handler import CommittedLog
from coordination.zab.membership import Configuration, Timing, parse_configuration
from coordination.zab.packets import NAMES, PING, SIGNATURE, PacketReader
from coordination.zab.peer_output import (
    AppendTxns,
    Committed,
    ConfigurationChanged,
    Delivery,
    Following,
    InstallSnapshot,
    Leading,
    Looking,
    PeerOutput,
    SaveAcceptedEpoch,
    SaveCurrentEpoch,
    TruncateLog,
    Txn,
    Write,
)
from coordination.zab.quorum_peer import QuorumPeer

CONFIGURATION = parse_configuration("server.1=h:1:11\nserver.2=h:2:12\nserver.3=h:3:13")
TIMING = Timing(tick_ms=200, init_limit=10, sync_limit=5)
EMPTY_SNAPSHOT = bytes(8) + b"\0\0\0\1/" + SIGNATURE
COMMAND_MS = 3000  # longer than any election here
WRITES: dict[type[Write], str] = {
    AppendTxns: "logs",
    SaveAcceptedEpoch: "saves the accepted epoch",
    SaveCurrentEpoch: "saves the current epoch",
    TruncateLog: "cuts its log after",
    InstallSnapshot: "installs a snapshot of",
}


@dataclass(eq=False)
class Member:
    """A member's disk, and its peer while it is running."""

    id: int
    peer: QuorumPeer | None = None
    configuration: Configuration = field(default_factory=lambda: CONFIGURATION)
    accepted_epoch: int = 0
    current_epoch: int = 0
    snapshot_zxid: int = 0
    log: list[Txn] = field(default_factory=list)
    disk_free_ms: int = 0

    def write(self, write: Write) -> None:
        match write:
            case AppendTxns(txns):
                self.log += txns
            case SaveAcceptedEpoch(epoch):
                self.accepted_epoch = epoch
            case SaveCurrentEpoch(epoch):
                self.current_epoch = epoch
            case TruncateLog(zxid):
                self.log = [txn for txn in self.log if txn.zxid <= zxid]
            case InstallSnapshot(zxid, _):
                self.snapshot_zxid, self.log = zxid, []


class Ensemble:
    """An ensemble that is driven by the commands of a transcript."""

    def __init__(self) -> None:
        self._members = {id_: Member(id_) for id_ in CONFIGURATION.members}
        self._now_ms = self._began_ms = 0
        self._lines: list[str] = []
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._numbers = itertools.count()
        self._links: dict[int, tuple[Member, Member]] = {}
        self._notifications: dict[tuple[Member, Member], Notification] = {}
        self._readers: dict[tuple[int, Member], PacketReader] = defaultdict(PacketReader)
        self._votes: dict[Member, Notification] = {}
        self._cut_off: Member | None = None

    def command(self, line: str) -> list[str]:
        """Execute a command, and return the lines that describe what happens next."""
        verb, *numbers = line.split()
        self._lines, self._began_ms = [], self._now_ms
        getattr(self, f"_do_{verb.replace('-', '_')}")(*map(int, numbers))
        while self._events[0][0] <= self._began_ms + COMMAND_MS:
            self._set_clock(self._events[0][0])
            heapq.heappop(self._events)[2]()
        self._set_clock(self._began_ms + COMMAND_MS)
        return self._lines

    # --- commands

    def _do_start(self, *ids: int) -> None:
        for member in map(self._members.get, ids):
            self._votes.pop(member, None)
            log = CommittedLog(member.snapshot_zxid)
            log.extend(member.log)
            stored = {name: getattr(member, name) for name in ("accepted_epoch", "current_epoch", "snapshot_zxid")}
            peer = member.peer = QuorumPeer(
                member.id, member.configuration, TIMING, log=log, reconfig_enabled=True, **stored
            )
            peer.now_ms = self._now_ms
            peer.start()
            for other in self._members.values():
                if other.peer is not None and other is not member:
                    other.peer.member_connected(member.id)
                    peer.member_connected(other.id)
            self._tick(member, peer)

    def _do_write(self, count: int) -> None:
        member = next(each for each in self._members.values() if each.peer and each.peer.leader)
        member.peer.leader.propose([bytes(32)] * count)
        self._execute(member)

    def _do_kill(self, id_: int) -> None:
        self._members[id_].peer = None
        self._break_links(self._members[id_])
        for other in self._members.values():
            self._report(other, 1, lambda peer: peer.member_disconnected(id_))

    def _do_kill_writing(self, id_: int) -> None:
        """Kill the leader after a txn has reached its own disk, but no follower."""
        self._do_write(1)
        self._do_kill(id_)

    def _do_cut(self, id_: int) -> None:
        self._cut_off = self._members[id_]
        self._break_links(self._cut_off)

    def _do_heal(self) -> None:
        self._cut_off = None

    # --- time

    def _set_clock(self, now_ms: int) -> None:
        self._now_ms = now_ms
        for member in self._members.values():
            if member.peer is not None:
                member.peer.now_ms = now_ms

    def _after(self, delay_ms: int, action: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self._now_ms + delay_ms, next(self._numbers), action))

    def _report(self, member: Member, delay_ms: int, event: Callable[[QuorumPeer], None]) -> None:
        """Report an event to a member's peer later, unless the member has been killed by then."""
        peer = member.peer

        def report() -> None:
            if peer is not None and member.peer is peer:
                event(peer)
                self._execute(member)

        self._after(delay_ms, report)

    def _tick(self, member: Member, peer: QuorumPeer) -> None:
        if member.peer is peer:
            peer.tick()
            self._execute(member)
            self._after(25, lambda: self._tick(member, peer))

    # --- the output of a peer

    def _record(self, text: str) -> None:
        self._lines.append(f"{self._now_ms - self._began_ms:5} ms  {text}")

    def _execute(self, member: Member) -> None:
        while member.peer.output.is_ready:
            self._execute_one(member, member.peer.output.take())

    def _execute_one(self, member: Member, output: PeerOutput) -> None:
        for other, notification in output.notify:
            self._notify(member, self._members[other], notification)
        if output.connect is not None:
            self._connect(member, self._members[output.connect])
        for link, data in output.send:
            self._send(member, link, data)
        for write in output.write:
            numbers = [zxid for zxid, _ in write.txns] if isinstance(write, AppendTxns) else [write[0]]
            self._record(f"{member.id} {WRITES[type(write)]} {' '.join(map(hex, numbers))}")
            member.write(write)
        if output.write:
            member.disk_free_ms = max(member.disk_free_ms, self._now_ms) + 1
            self._report(
                member, member.disk_free_ms - self._now_ms, lambda peer: peer.output.persisted(output.write_index)
            )
        for delivery in output.deliver:
            self._deliver(member, delivery)
        for link in output.snapshots:
            self._send_snapshot(member, link)
        for link in output.close:
            self._break(link)

    def _deliver(self, member: Member, delivery: Delivery) -> None:
        match delivery:
            case Leading(epoch):
                self._record(f"{member.id} LEADS in epoch {epoch}")
            case Following(leader, epoch):
                self._record(f"{member.id} FOLLOWS {leader} in epoch {epoch}")
            case Looking(_, reason):
                self._record(f"{member.id} LOOKS for a leader: {reason}")
            case ConfigurationChanged(configuration):
                member.configuration = configuration
            case Committed(txns):
                self._record(f"{member.id} applies {' '.join(hex(zxid) for zxid, _ in txns)}")

    # --- the network

    def _notify(self, sender: Member, receiver: Member, notification: Notification) -> None:
        """Queue a notification. It replaces any undelivered one from the same sender to the same receiver."""

        def deliver() -> None:
            if receiver.peer is None or self._cut_off in (sender, receiver):
                self._after(50, deliver)
            else:
                receiver.peer.notified(sender.id, self._notifications.pop((sender, receiver)))
                self._execute(receiver)

        if notification.state is ServerState.LOOKING and self._votes.get(sender) != notification:
            self._votes[sender] = notification
            leader, zxid, round_ = notification.leader, notification.zxid, notification.round
            self._record(f"{sender.id} votes for {leader}, whose log ends at {zxid:#x}, in round {round_}")
        if (sender, receiver) not in self._notifications:
            self._after(1, deliver)
        self._notifications[sender, receiver] = notification

    def _connect(self, member: Member, leader: Member) -> None:
        if leader.peer is None or self._cut_off in (member, leader):
            self._report(member, 1, QuorumPeer.leader_unreachable)
            return
        link = next(self._numbers)
        self._links[link] = member, leader
        self._report(leader, 1, lambda peer: peer.learner_connected(link))
        self._report(member, 1, lambda peer: peer.leader_connected(link))

    def _send(self, sender: Member, link: int, data: bytes) -> None:
        if link not in self._links or not data:
            return
        (receiver,) = (each for each in self._links[link] if each is not sender)
        for packet in self._readers[link, sender].receive_data(data):
            if packet.type != PING:
                zxid = f" {packet.zxid:#x}" if packet.zxid >= 0 else ""
                self._record(f"{sender.id} -> {receiver.id}  {NAMES[packet.type]}{zxid}")
        self._report(receiver, 1, lambda peer: link in self._links and peer.receive(link, data))

    def _send_snapshot(self, member: Member, link: int) -> None:
        def send(peer: QuorumPeer) -> None:
            self._send(member, link, EMPTY_SNAPSHOT)
            peer.snapshot_sent(link)

        self._report(member, 1, send)

    def _break_links(self, member: Member) -> None:
        for link in [link for link, ends in self._links.items() if member in ends]:
            self._break(link)

    def _break(self, link: int) -> None:
        for member in self._links.pop(link, ()):
            self._report(member, 1, lambda peer: peer.disconnected(link))
