"""One member of the simulated ensemble: its disk, its tree, and the checks of Zab's invariants.

The clock, the network and the faults are in `simulated_ensemble`.
"""

import random
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from struct import Struct

from coordination.errors import KeeperError
from coordination.wire.jute import put_buffer, put_string
from coordination.wire.requests import Reconfig
from coordination.zab.learner_handler import CommittedLog
from coordination.zab.membership import RECONFIG, TXN_TYPE, Configuration, Timing, configuration_of, reconfigure
from coordination.zab.packets import SIGNATURE
from coordination.zab.peer_output import (
    AppendTxns,
    Committed,
    ConfigurationChanged,
    Delivery,
    Following,
    HungUp,
    InstallSnapshot,
    Leading,
    Looking,
    RequestReceived,
    SaveAcceptedEpoch,
    SaveCurrentEpoch,
    Synchronised,
    TruncateLog,
    Txn,
    Write,
)
from coordination.zab.quorum_peer import QuorumPeer

COMMITTED_TXNS_KEPT = 8
"""The size of the committed log. It is small, so that learners often need a snapshot."""
_PAYLOAD = Struct(">12xqq")
_INT = Struct(">i")
_ZXID = Struct(">q")


class Violation(AssertionError):
    """The simulation detected a violation of a protocol invariant."""


class Crash(Exception):
    """Raised to simulate a crash of the member between two disk writes."""


@dataclass
class Disk:
    """A simulated member's durable state, which survives a crash."""

    accepted_epoch: int = 0
    current_epoch: int = 0
    snapshot_zxid: int = 0
    snapshot: list[Txn] = field(default_factory=list)
    """The txns that the snapshot contains. It is fuzzy, so some may be later than `snapshot_zxid`."""
    log: list[Txn] = field(default_factory=list)
    configuration: Configuration = field(default_factory=lambda: Configuration({}))

    @property
    def last_zxid(self) -> int:
        return self.log[-1].zxid if self.log else self.snapshot_zxid


class Tree:
    """A stand-in for the data tree: the list of applied txns, in order."""

    def __init__(self, txns: Iterable[Txn] = (), last_zxid: int = 0) -> None:
        self.txns = list(txns)
        self.last_zxid = last_zxid

    def apply(self, txns: Iterable[Txn], *, tolerant: bool = False) -> None:
        """Apply txns and check their order. With `tolerant`, skip txns that a fuzzy snapshot already contains."""
        for txn in txns:
            if txn.zxid <= self.last_zxid:
                raise Violation(f"0x{txn.zxid:x} is applied behind 0x{self.last_zxid:x}")
            self.last_zxid = txn.zxid
            if self.txns and self.txns[-1].zxid >= txn.zxid:
                if not tolerant or txn not in self.txns:
                    raise Violation(f"0x{txn.zxid:x} is applied to a tree that ends at 0x{self.txns[-1].zxid:x}")
            else:
                self.txns.append(txn)


class Promises:
    """Checks Zab's safety invariants against the actions of all members."""

    def __init__(self) -> None:
        self._leader_of: dict[int, tuple[int, int]] = {}
        """The leader of each epoch, as (member id, incarnation)."""
        self._before: dict[int, tuple[int, bytes]] = {}
        """For each zxid, the preceding zxid and the payload. Both must be the same in every log."""
        self.newest_committed = Txn(0, b"")
        self.commits = 0

    def append(self, disk: Disk, txns: Iterable[Txn]) -> None:
        """Append txns to a member's log, checking that they agree with all other logs."""
        for txn in txns:
            real = (
                disk.log[-1].zxid
                if disk.log
                else max((z for z, _ in disk.snapshot if z <= disk.snapshot_zxid), default=0)
            )
            known = self._before.setdefault(txn.zxid, (real, txn.payload))
            if known != (real, txn.payload):
                raise Violation(
                    f"0x{txn.zxid:x} follows 0x{real:x} in one log and 0x{known[0]:x} in another, or differs"
                )
            disk.log.append(txn)

    def committed(self, txns: list[Txn]) -> None:
        """Record that these txns are committed, so that clients may have seen them."""
        if txns and txns[-1].zxid > self.newest_committed.zxid:
            self.newest_committed = txns[-1]
            self.commits += 1

    def leads(self, member: "SimulatedMember", epoch: int) -> None:
        known = self._leader_of.setdefault(epoch, (member.id, member.life))
        if known != (member.id, member.life):
            raise Violation(f"epoch {epoch} has the leaders {known} and {(member.id, member.life)}")
        if self.newest_committed.zxid and self.newest_committed not in member.tree.txns:
            raise Violation(f"member {member.id} leads without 0x{self.newest_committed.zxid:x}, which was committed")
        self.committed(member.tree.txns[-1:])  # the leader's clients can see its whole history
        if (newest := member.tree.txns[-1:]) and member.disk.last_zxid < newest[0].zxid:
            raise Violation(f"the tree of member {member.id} holds 0x{newest[0].zxid:x}, and its log does not")


class SimulatedMember:
    """A simulated member: a disk that survives crashes, and a peer and a tree that exist while it runs."""

    def __init__(
        self, my_id: int, configuration: Configuration, timing: Timing, promises: Promises, chance: random.Random
    ) -> None:
        self.id = my_id
        self.crash_share = 0.0
        """The probability of a crash just before or after a write other than a log append."""
        self._members = configuration.members
        self._timing = timing
        self._promises = promises
        self._random = chance
        self.disk = Disk(configuration=configuration)
        self.peer: QuorumPeer | None = None
        self.tree = Tree()
        self.life = 0
        self.leads = False
        self.serves = False
        """True while this member serves clients as a follower or an observer."""
        self.disk_free_ms = 0
        self.writes_under_way: list[tuple[int, Write]] = []

    def start(self, now_ms: int) -> None:
        disk = self.disk
        self.life += 1
        # Handle a crash between writing a synchronisation's txns and writing their epoch.
        disk.current_epoch = max(disk.current_epoch, disk.last_zxid >> 32)
        self._load()
        log = CommittedLog(disk.snapshot_zxid, txns_max=COMMITTED_TXNS_KEPT)
        log.extend(disk.log)
        logged = filter(None, (configuration_of(payload) for _, payload in reversed(self.tree.txns)))
        self.peer = QuorumPeer(
            self.id,
            disk.configuration,
            self._timing,
            accepted_epoch=disk.accepted_epoch,
            current_epoch=disk.current_epoch,
            log=log,
            snapshot_zxid=disk.snapshot_zxid,
            logged_configuration=next(logged, None),
            reconfig_enabled=True,
        )
        self.peer.now_ms = now_ms
        self.peer.start()

    def _load(self) -> None:
        """Rebuild the tree from the snapshot and the log."""
        self.tree = Tree(self.disk.snapshot, self.disk.snapshot_zxid)
        self.tree.apply(self.disk.log, tolerant=True)

    def crash(self) -> None:
        """Crash the member. A random prefix of the appends in progress reaches the disk."""
        for _, write in self.writes_under_way:
            assert type(write) is AppendTxns
            kept = self._random.randint(0, len(write.txns))
            self._promises.append(self.disk, write.txns[:kept])
            if kept < len(write.txns):
                break
        self.writes_under_way.clear()
        self.peer = None
        self.leads = self.serves = False

    def finish_writes(self, up_to_index: int) -> None:
        while self.writes_under_way and self.writes_under_way[0][0] <= up_to_index:
            _, write = self.writes_under_way.pop(0)
            assert type(write) is AppendTxns
            self._promises.append(self.disk, write.txns)

    def write(self, index: int, write: Write) -> None:
        """Execute a write. Appends are asynchronous; other writes finish the pending appends and complete at once."""
        if type(write) is AppendTxns:
            self.writes_under_way.append((index, write))
            return
        if self._random.random() < self.crash_share:
            raise Crash
        self.finish_writes(index)
        disk = self.disk
        if type(write) is SaveAcceptedEpoch:
            disk.accepted_epoch = write.epoch
        elif type(write) is SaveCurrentEpoch:
            disk.current_epoch = write.epoch
        elif type(write) is TruncateLog:
            if write.zxid < disk.snapshot_zxid:
                raise Violation(f"the log is to be cut before its snapshot 0x{disk.snapshot_zxid:x}")
            disk.log = [txn for txn in disk.log if txn.zxid <= write.zxid]
            self._load()
        elif type(write) is InstallSnapshot:
            disk.snapshot_zxid, disk.snapshot, disk.log = write.zxid, decode_snapshot(write.content), []
            self._load()
        if self._random.random() < self.crash_share:
            raise Crash

    def deliver(self, delivery: Delivery) -> None:
        if type(delivery) is Committed:
            self.tree.apply(delivery.txns)
            self._promises.committed(delivery.txns)
        elif type(delivery) is Synchronised:
            self.tree.apply(delivery.txns, tolerant=True)
        elif type(delivery) is Looking:
            self.leads = self.serves = False
            self.tree.apply(delivery.tail, tolerant=True)
        elif type(delivery) is Leading:
            self.leads = True
            self._promises.leads(self, delivery.epoch)
        elif type(delivery) is Following:
            self.serves = True
        elif type(delivery) is ConfigurationChanged:
            if self._random.random() < self.crash_share:
                raise Crash
            self.disk.configuration = delivery.configuration
        elif type(delivery) is HungUp and delivery.violation:
            raise Violation(f"member {self.id} hung up: {delivery.reason}")

    def decide_requests(self) -> None:
        """Propose one txn for each request that a learner has forwarded."""
        assert self.peer is not None
        for request in self.peer.output.take_requests():
            if type(request) is RequestReceived and self.leads:
                self.propose(1)

    def propose(self, count: int) -> None:
        assert self.peer is not None
        assert self.peer.leader is not None
        first = self.peer.leader.last_zxid + 1
        self.peer.leader.propose([_PAYLOAD.pack(first + i, self._random.getrandbits(60)) for i in range(count)])

    def reconfigure(self) -> None:
        """Propose a random reconfig: a member leaves, rejoins, or switches between participant and observer."""
        assert self.peer is not None
        leader = self.peer.leader
        assert leader is not None
        member = self._random.choice(list(self._members.values()))
        role = self._random.choice(("participant", "observer"))
        leaves = self._random.random() < 0.3
        joining = None if leaves else f"{replace(member, observes=role == 'observer')};2181"
        request = Reconfig(0, joining, str(member.id) if leaves else None, None, -1)
        try:
            configuration = reconfigure(self.peer.membership, leader.synced_members, request, leader.last_zxid + 1)
        except KeeperError:
            return
        text = put_string("/zookeeper/config") + put_buffer(str(configuration).encode())
        leader.propose([bytes(TXN_TYPE.start) + RECONFIG + text])


def encode_snapshot(txns: list[Txn]) -> bytes:
    """Encode txns as a snapshot in the leader's wire format, with no sessions or ACLs and the txns in one znode."""
    data = b"".join([_INT.pack(len(payload)) + _ZXID.pack(zxid) + payload for zxid, payload in txns])
    return bytes(8) + bytes(4) + _INT.pack(len(data)) + data + bytes(68) + b"\0\0\0\1/" + SIGNATURE


def decode_snapshot(content: bytes) -> list[Txn]:
    (size,) = _INT.unpack_from(content, 12)
    txns: list[Txn] = []
    pos = 16
    while pos < 16 + size:
        (length,) = _INT.unpack_from(content, pos)
        (zxid,) = _ZXID.unpack_from(content, pos + 4)
        txns.append(Txn(zxid, content[pos + 12 : pos + 12 + length]))
        pos += 12 + length
    return txns
