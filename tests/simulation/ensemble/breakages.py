"""Bugs of the coordination server that the simulation must find."""

from tests.simulation.breakages import Breakage

MEMBER, GROUP_COMMIT = "coordination.server.ensemble_member", "coordination.server.group_commit"
TXN_LOG, STORE = "coordination.storage.txn_log", "coordination.storage.txn_snap_log"
LEARNER = "coordination.zab.learner"

BREAKAGES = {
    "serves-after-role-ended": Breakage(
        MEMBER,
        {
            "self.role = None\n                if tail or not ensemble.is_read_only:": (
                "if self.role is not None or tail:\n                    self.role = None"
            )
        },
    ),
    "keeps-lagging-learner": Breakage(
        "coordination.zab.learner_handler", {"return now_ms - self._awaited_since_ms": "return 0"}
    ),
    "acknowledges-before-sync": Breakage(MEMBER, {"appends[0].last_zxid <= durable_zxid": "True"}),
    "never-writes-current-epoch": Breakage(
        MEMBER, {"write_epoch(self._store.directory, CURRENT_EPOCH, write.epoch)": "pass"}
    ),
    "trunc-keeps-file": Breakage(TXN_LOG, {"os.ftruncate(fd, keep)": "pass"}),
    "trunc-is-not-synced": Breakage(
        TXN_LOG, {"keep)\n            fsync(fd)": "keep)", "fsync(self._fd)\n            return": "return"}
    ),
    "never-writes-accepted-epoch": Breakage(
        MEMBER, {"write_epoch(self._store.directory, ACCEPTED_EPOCH, write.epoch)": "pass"}
    ),
    "epoch-is-not-synced": Breakage(STORE, {"str(epoch), mode": "str(epoch), sync=False, mode"}),
    "epoch-overtakes-history": Breakage(MEMBER, {"self._log_writer.flush()": "pass"}),
    "queued-txns-count-as-synced": Breakage(
        GROUP_COMMIT, {"durable_zxid = self._batch_zxid": "durable_zxid = max(self._batch_zxid, self._queue_zxid)"}
    ),
    "log-name-is-not-synced": Breakage(
        TXN_LOG, {"rename(self.directory / _PREPARED_NAME, ": "os.rename(self.directory / _PREPARED_NAME, "}
    ),
    "snapshot-is-not-synced": Breakage("coordination.storage.snapshot", {" fsync(self._fd)": " pass"}),
    "snap-keeps-old-log": Breakage(STORE, {"self.log.truncate(0)": "self.log.truncate(zxid)"}),
    "drops-rest-of-partial-send": Breakage(
        "coordination.server.member_ports", {"if sent < len(data):": "if not sent:"}
    ),
    "ignores-backlog": Breakage(
        "coordination.server.member_ports", {"0 if connection is None else connection.unsent_bytes": "0"}
    ),
    "keeps-initialize-file": Breakage(MEMBER, {"_initialize_files.pop().unlink()": "_initialize_files.pop()"}),
    "accepts-moved-session": Breakage("coordination.processors.ensemble_role", {"raise SessionMovedError": "pass"}),
    "never-reports-sessions": Breakage(MEMBER, {"=pipeline.ensemble.take_touched_sessions": "=tuple"}),
    "forgets-logged-tail": Breakage(LEARNER, {"[] if self.phase in _UNTIL_NEWLEADER": "[] if True"}),
    "epoch-precedes-history": Breakage(
        LEARNER, {"= Phase.WRITING\n": "= Phase.WRITING\n        out.write(SaveCurrentEpoch(self.epoch))\n"}
    ),
    "answers-sync-after-later-writes": Breakage(
        "coordination.zab.leader", {"_PendingSync(zxid, learner,": "_PendingSync(self.last_zxid, learner,"}
    ),
    "old-vote-elects-hung-member": Breakage("coordination.zab.quorum_peer", {"if is_recent and sender": "if sender"}),
    "restart-forgets-snapshot": Breakage(MEMBER, {"snapshot_zxid=store.newest_snapshot_zxid()": "snapshot_zxid=0"}),
    "log-stays-behind-snapshot": Breakage(STORE, {"self.log.advance(restored.zxid)": "pass"}),
    "serves-before-revalidation": Breakage(
        "coordination.processors.pipeline", {"if connection.phase is REVALIDATING:": "if False:"}
    ),
}
