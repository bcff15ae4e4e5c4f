"""The rare situations of the coordination servers, in the form of `tests.simulation.situations.CALLS`."""

from coordination.processors.session_manager import SessionManager
from coordination.server.client_port import ClientPort
from coordination.server.ensemble_member import MemberPipeline
from coordination.server.group_commit import LogWriter
from coordination.storage.snapshot import SnapshotWriter
from coordination.storage.txn_log import TxnLog
from coordination.storage.txn_snap_log import TxnSnapLog
from coordination.zab import packets
from coordination.zab.leader import Leader
from coordination.zab.leader_election import LeaderElection
from coordination.zab.learner import Learner, SnapshotNeededError
from coordination.zab.peer_output import Following, Leading
from tests.simulation.system.server_seams import Poller

from .service import _TracedLog

CALLS = {
    "a DIFF with txns": (Learner, "_apply_history", lambda self, sync: sync.type == packets.DIFF and self._committed),
    "a TRUNC cuts a txn log": (TxnLog, "truncate", lambda _, zxid: zxid),
    "a TRUNC is below a snapshot": (SnapshotNeededError, "__init__", lambda *_: True),
    "a SNAP": (TxnSnapLog, "install_snapshot", lambda *_: True),
    "a SNAP overlaps with commits": (
        Learner,
        "_apply_history",
        lambda self, sync: sync.type == packets.SNAP and self._committed,
    ),
    "a server writes a snapshot": (SnapshotWriter, "finish", lambda writer: writer.zxid),
    "a purge deletes files": (_TracedLog, "write", lambda _, event, **fields: fields.get("removed")),
    "a txn log is repaired": (_TracedLog, "write", lambda _, event, **_fields: event == "log_repaired"),
    "txns wait behind a sync": (LogWriter, "append", lambda writer, *_: writer.busy),
    "an epoch or a TRUNC waits for a sync": (LogWriter, "flush", lambda writer: writer.busy),
    "a server waits for room to send": (Poller, "change", lambda *_, read, write: write),
    "a server stops reading from clients": (ClientPort, "pause", lambda _, paused: paused),
    "a learner is dropped for its lag": (Leader, "_disconnect", lambda _, _learner, reason: "not confirmed" in reason),
    "a learner is dropped for its backlog": (Leader, "_disconnect", lambda _, _learner, reason: "backlog" in reason),
    "a role ends before it is delivered": (
        MemberPipeline,
        "deliver",
        lambda self, change: type(change) in (Leading, Following) and not self._peer.serves,
    ),
    "an elected member loses its quorum of votes": (LeaderElection, "resume", lambda *_: True),
    "an elected member withdraws": (LeaderElection, "is_withdrawal", LeaderElection.is_withdrawal),
    "a reconfig commits": (Leader, "_commit_reconfig", lambda *_: True),
    "a reconfig removes the leader": (Leader, "_commit_reconfig", lambda self, new: self._my_id not in new.voters),
    "a session expires": (SessionManager, "propose_close", lambda _, _connection, _session_id, xid: not xid),
}
