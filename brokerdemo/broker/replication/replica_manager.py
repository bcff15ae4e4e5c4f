"""Manages this broker's replicas: creates and removes them, and switches them between leader and follower.

Partition states, appends and follower fetches all arrive through synchronous calls. Only this module passes events to
a `Partition`, and each call handles the consequences immediately, in `_acknowledge_and_notify`.

Kafka counterpart: ReplicaManager.
"""

import os
from collections.abc import Callable, Container
from functools import partial
from pathlib import Path

import trio

from brokerdemo.broker import znodes
from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.core.replication.fetch_session import FetchSession
from brokerdemo.broker.core.replication.partition import Acknowledge, IsrChange, Partition, ReplicationSettings, Role
from brokerdemo.broker.core.replication.throttle import Limits, RateLimiter
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.metadata_cache import MetadataCache, topic_id_bytes
from brokerdemo.broker.replication.handover_timers import HandoverTimers
from brokerdemo.broker.replication.isr_writer import IsrWriter
from brokerdemo.broker.replication.log_checker import LogChecker
from brokerdemo.broker.replication.log_cleaner import LogCleaner
from brokerdemo.broker.replication.log_flusher import LogFlusher
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.replication.replica_fetcher import ReplicaFetcher
from brokerdemo.broker.settings import throttles
from brokerdemo.broker.settings.definitions import (
    LOG_RETENTION_CHECK_INTERVAL_MS,
    REPLICA_LAG_TIME_MAX_MS,
    REPLICA_SELECTOR,
    log_settings,
    replication_settings,
)
from brokerdemo.broker.storage.log_directory import (
    HIGH_WATERMARKS,
    LogDirectory,
    read_offsets,
    remove_discarded,
    write_offsets,
)
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import Appended, PartitionLog
from brokerdemo.broker.storage.segment import DamagedLogError
from brokerdemo.broker.timers import monotonic_ms, wall_ms
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment
from brokerdemo.common.internal_topics import INTERNAL_TOPICS
from brokerdemo.common.open_files import RESERVE_FILES, replicas_max
from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.kafka.errors import ErrorCode, KafkaError
lazy from brokerdemo.broker.core.metrics import Counters
lazy from brokerdemo.common.event_types import LeaderStarted

CHECKPOINT_INTERVAL_S = 5.0
# The minimum interval between checkpoints, per replica, so that writing them stays cheap with many replicas.
CHECKPOINT_PAUSE_S = 0.0002
CONNECTED_MAX = 10
DISCARD_INTERVAL_S = 10.0
# How many times per replica.lag.time.max.ms a leader checks for lagging followers.
LAG_CHECKS = 4
LAG_CHECK_MIN_S = 0.1


class ReplicaManager:
    """Owns all replicas of a broker process. The fetchers run in `nursery`."""

    def __init__(
        self,
        broker_id: int,
        data_dir: str,
        channel: Channel,
        metadata: MetadataCache,
        live: LiveSettings,
        nursery: trio.Nursery,
        *,
        may_serve: Callable[[], bool],
    ) -> None:
        self.broker_id = broker_id
        self.broker_epoch = -1
        self.stopping = False
        self.replicas: dict[tuple[str, int], Replica] = {}
        self.sessions: dict[int, FetchSession] = {}
        """The fetch session of each follower, by broker id."""
        self.heard_ms: dict[int, int] = {}
        """The time of each follower's last fetch request."""
        self.inbound, self.outbound = RateLimiter(), RateLimiter()
        """The throttled bytes that this broker fetches, and those that it sends to its followers."""
        self.metadata = metadata
        self.channel = channel
        self.counters: Counters | None = None
        self.isr_writer = IsrWriter(self)
        self.cleaner = LogCleaner(self.replicas, channel)
        self.checker = LogChecker(self, self._damage_changed)
        self._flusher = LogFlusher(Path(data_dir), self._on_flushed)
        self._handovers = HandoverTimers(self._acknowledge_and_notify, self._fetch_again)
        self._checkpoint_is_due = trio.Event()
        self.role_listeners: list[Callable[[Replica], None]] = []
        """Callbacks for when a replica changes its role or is removed. The coordinators register here."""
        self.disk_failed: Callable[[str], None] = lambda reason: None
        """Called with the reason whenever a disk read or write fails."""
        self.has_failed_disk = False
        self.may_serve = may_serve
        """Returns False while the broker is fenced. Checked before each append and each acknowledgement."""
        self.is_fenced: Callable[[], bool] = lambda: not may_serve()
        """Returns True while the broker may have been replaced. With `--like-kafka`, it serves all the same."""
        self.data_dir = data_dir
        self._live = live
        self._settings = live.present, "", log_settings(live.present, ""), replication_settings(live.present, "")
        """A one-entry cache for `_settings_of`."""
        self.followers_serve = False
        """True while `replica.selector.class` lets consumers fetch from followers."""
        self.pushes_high_watermarks = False
        """True if a new high watermark ends the waiting fetches of followers, because their consumers wait for it.

        On Kafka, it reaches a follower only with the next records or after `replica.fetch.wait.max.ms`.
        """
        self._apply_replica_selector()
        self._nursery = nursery
        self._fetchers: dict[int, ReplicaFetcher] = {}
        self._to_notify: set[FetchSession] = set()  # followers that have something new to fetch
        self._there_is_news = trio.Event()
        nursery.start_soon(self._answer_waiting_followers)
        self._checkpointed: dict[tuple[str, int, bytes], int] = {}

    # --- changes in the znodes

    def registered(self, broker_epoch: int) -> None:
        """Apply a new broker epoch. Leaderships held under the previous one may have moved to other brokers."""
        if self.broker_epoch < 0:
            try:
                self._checkpointed = read_offsets(f"{self.data_dir}/{HIGH_WATERMARKS}")
            except ValueError as error:
                # High watermarks then start at 0 and advance with the followers' first fetches.
                self.channel.log("warning", "checkpoint_unreadable", reason=str(error))
        self.broker_epoch = broker_epoch
        for replica in self.replicas.values():
            known = replica.partition
            if known.state is not None and known.apply_state(
                known.state, known.version, known.assignment, broker_epoch, monotonic_ms()
            ):
                self._apply_role(replica)
            self._acknowledge_and_notify(replica)

    def become_leader_or_follower(
        self,
        topic: str,
        topic_id: bytes,
        number: int,
        assignment: ReplicaAssignment,
        state: PartitionState,
        version: int,
    ) -> None:
        """Apply a partition's state to the local replica, opening its log if necessary.

        A state with a different topic id belongs to a recreated topic and is ignored.
        """
        if state.topic_id and topic_id_bytes(state.topic_id) != topic_id:
            return
        replica = self.replicas.get((topic, number))
        if replica is not None and replica.topic_id != topic_id:
            self.remove(topic, number)
            replica = None
        if replica is None:
            replica = self._open(topic, topic_id, number)
            if replica is None:
                return
        partition = replica.partition
        awaited, is_reassigned = partition.maximal_isr, assignment != partition.assignment
        has_lost_follower = False
        if partition.apply_state(state, version, assignment, self.broker_epoch, monotonic_ms()):
            self._apply_role(replica)
        elif partition.role is Role.LEADER and not set(awaited).issubset(partition.maximal_isr):
            self._report_smaller_isr(replica)
            has_lost_follower = True
        self._report_versions(replica)
        # A follower may have fetched before this broker knew the state. That one has left is no news to those in sync.
        is_news_to_all = is_reassigned or state.handover is not None or not has_lost_follower
        self._mark(replica, without=() if is_news_to_all else partition.isr)
        self._handovers.note(replica)
        self.checker.notice(replica)
        self._acknowledge_and_notify(replica)

    def topic_changed(self, topic: str) -> None:
        """Pass the new version of a topic's znode to its replicas. Call it as soon as the metadata cache has it."""
        cached = self.metadata.topics[topic]
        for number in cached.partitions:
            if (replica := self.replicas.get((topic, number))) is not None:
                replica.partition.topic_version = cached.version
                self._report_versions(replica)

    def _report_smaller_isr(self, replica: Replica) -> None:
        self.channel.emit(
            {
                "event": "isr_applied",
                "broker": self.channel.broker_id,
                "topic": replica.topic,
                "partition": replica.number,
                "leader_epoch": replica.partition.leader_epoch,
                "state_version": replica.partition.version,
                "isr": list(replica.partition.isr),
            }
        )

    def _report_versions(self, replica: Replica) -> None:
        """Tell the leader which assignment and state a follower has read, if it has yet to join the ISR."""
        partition = replica.partition
        if self.broker_id in partition.isr or (fetcher := self._fetchers.get(partition.leader)) is None:
            return
        if self.stopping:  # another fetch would make the leader add it back
            fetcher.remove(replica)
            partition.fail_unacknowledged()
        else:
            fetcher.list_again(replica)

    def _fetch_again(self, replica: Replica) -> None:
        if (fetcher := self._fetchers.get(replica.partition.leader)) is not None:
            fetcher.list_again(replica)

    def _report_disk_failure(self, reason: str) -> None:
        self.has_failed_disk = True
        self.disk_failed(reason)

    def _open(self, topic: str, topic_id: bytes, number: int) -> Replica | None:
        # Requests are refused sooner, but the controller and other clients of the znodes can also assign replicas.
        is_full = len(self.replicas) >= replicas_max(len(self.metadata.brokers)) + RESERVE_FILES
        if is_full and not os.path.exists(f"{self.data_dir}/{topic}-{number}"):
            reason = "the broker can open no more logs; start it with a higher ulimit -n"
            self.channel.log("error", "log_unusable", topic=topic, partition=number, reason=reason)
            return None
        settings, replication = self._settings_of(topic)
        try:
            try:
                log = PartitionLog.open(self.data_dir, topic, number, topic_id, settings)
            except KafkaError as error:
                if error.code is not ErrorCode.INCONSISTENT_TOPIC_ID or self._is_shared(topic, number):
                    raise
                self.channel.log("info", "earlier_topic_discarded", topic=topic, partition=number)
                earlier = LogDirectory(f"{self.data_dir}/{topic}-{number}", b"")
                self.before_shortening(topic, number, earlier.stored_topic_id() or b"")
                earlier.discard()
                log = PartitionLog.open(self.data_dir, topic, number, topic_id, settings)
        except (KafkaError, OSError) as error:
            self.channel.log("error", "log_unusable", topic=topic, partition=number, reason=str(error))
            if isinstance(error, OSError) or error.code is not ErrorCode.INCONSISTENT_TOPIC_ID:
                self._report_disk_failure(str(error))  # it may be the leader, and only its exit gets another elected
            return None
        log.files.disk_failed = self._report_disk_failure
        if log.cut_bytes:
            self.channel.log("info", "torn_tail_removed", topic=topic, partition=number, size_bytes=log.cut_bytes)
        end = log.log_end_offset
        checkpointed = self._checkpointed.get(
            (topic, number, topic_id), self._checkpointed.get((topic, number, b""), 0)
        )
        # A hole whose leader epochs are unknown may have to be truncated, and copied again.
        uncertain = [] if log.is_verified else [offsets.start for offsets in log.missing_offsets]
        high_watermark = max(min(checkpointed, end, *uncertain), log.log_start_offset)
        partition = Partition(
            self.broker_id, replication, high_watermark, end, live=self.metadata.epochs, heard_ms=self.heard_ms
        )
        if topic in self.metadata.topics:
            partition.topic_version = self.metadata.topics[topic].version
        replica = self.replicas[topic, number] = Replica(topic, topic_id, number, partition, log)
        log.facts.notify = partial(self.checker.notice, replica)
        self._apply_flush_settings(replica)
        if settings.compact:
            self.cleaner.wake()
        return replica

    def _settings_of(self, topic: str) -> tuple[LogSettings, ReplicationSettings]:
        """Return a topic's log and replication settings, which its partitions share."""
        current = self._live.present
        source, cached_topic, log, replication = self._settings
        if source is not current or cached_topic != topic:
            log, replication = log_settings(current, topic), replication_settings(current, topic)
            self._settings = current, topic, log, replication
        return log, replication

    def _is_shared(self, topic: str, number: int) -> bool:
        """Return True if the log directory belongs to a topic whose name differs only in case (as on macOS)."""
        own = f"{self.data_dir}/{topic}-{number}"
        others = (name for name in self.metadata.topics if name != topic and name.lower() == topic.lower())
        paths = (f"{self.data_dir}/{name}-{number}" for name in others)
        return any(os.path.exists(path) and os.path.samefile(path, own) for path in paths)

    def _apply_role(self, replica: Replica) -> None:
        partition, log = replica.partition, replica.log
        # The controller has removed a stopping broker from the ISR. Another fetch would make the leader add it back.
        follows = partition.role is Role.FOLLOWER and not self.stopping
        for fetcher in self._fetchers.values():
            if not follows or fetcher.leader != partition.leader:
                fetcher.remove(replica)
        # Drop epochs in which this broker led but wrote nothing: no other replica has them.
        log.leader_epochs.truncate_to(log.log_end_offset)
        if partition.role is Role.LEADER:
            log.leader_epochs.assign(partition.leader_epoch, log.log_end_offset)
            started: LeaderStarted = {
                "event": "leader_started",
                "broker": self.channel.broker_id,
                "topic": replica.topic,
                "partition": replica.number,
                "leader_epoch": partition.leader_epoch,
                "log_end_offset": log.log_end_offset,
                "high_watermark": partition.high_watermark,
                "isr": list(partition.isr),
                "state_version": partition.version,
            }
            if writers := [producer for producer in log.producers.with_open_transaction().values() if producer.batches]:
                started["transactions"] = [
                    (producer.transaction_offset, producer.batches[-1].last_offset) for producer in writers
                ]
            self.channel.emit(started)
        elif partition.role is Role.FOLLOWER:
            if follows:
                self.fetcher(partition.leader).add(replica)
            # A stopping broker will not hear what the new leader commits, and Kafka's does not wait to hear it.
            if not (follows and self.metadata.takes_shortcuts):
                partition.fail_unacknowledged()
            self.channel.emit(
                {
                    "event": "follower_started",
                    "broker": self.channel.broker_id,
                    "topic": replica.topic,
                    "partition": replica.number,
                    "leader_epoch": partition.leader_epoch,
                    "log_end_offset": log.log_end_offset,
                    "high_watermark": partition.high_watermark,
                    "isr": list(partition.isr),
                    "leader": partition.leader,
                }
            )
        self._notify_role(replica)

    def _notify_role(self, replica: Replica) -> None:
        while replica.flush_waiters and replica.partition.role is not Role.LEADER:
            replica.flush_waiters.popleft().acknowledge(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        for listener in self.role_listeners:
            listener(replica)
        self.notify_followers(replica)
        replica.answer_waiting_consumers()

    def fetcher(self, leader: int) -> ReplicaFetcher:
        """Return the fetcher for another broker, starting it on first use."""
        fetcher = self._fetchers.get(leader)
        if fetcher is None:
            fetcher = self._fetchers[leader] = ReplicaFetcher(self, leader)
            self._nursery.start_soon(fetcher.run)
        return fetcher

    def stay_connected(self, broker_id: int) -> None:
        """Connect to another broker even if it leads nothing that this one follows, to detect its death at once.

        In a large cluster only `CONNECTED_MAX` brokers are monitored this way. The others are known through the znodes.
        """
        if len(self._fetchers) < CONNECTED_MAX:
            self.fetcher(broker_id)

    def notice_deaths(self) -> None:
        """Mark brokers with a broken connection as unreachable now, without waiting for their fetchers to notice."""
        for fetcher in self._fetchers.values():
            if fetcher.broken:
                self.metadata.set_reachable(fetcher.leader, False)

    def remove(self, topic: str, number: int, along_with: Container[str] = ()) -> None:
        """Remove a replica and delete its log. `along_with` has the other topics that are being deleted."""
        replica = self.replicas.pop((topic, number), None)
        if replica is None:
            return
        for fetcher in self._fetchers.values():
            fetcher.remove(replica)
        replica.partition.stand_down()
        self._checkpoint_is_due.set()
        self._notify_role(replica)
        self._acknowledge_and_notify(replica)
        try:
            self.before_shortening(topic, number, replica.topic_id, along_with=along_with)
            replica.log.delete()
        except KafkaError as error:
            self.channel.log("error", "log_not_deleted", topic=topic, partition=number, reason=str(error))

    @property
    def leads(self) -> list[tuple[str, int]]:
        return sorted(where for where, r in self.replicas.items() if r.partition.role is Role.LEADER)

    # --- handovers

    def holds_writes(self, replica: Replica, acks: int) -> bool:
        """Return True if a write should wait, because this broker is giving up the leadership of its partition."""
        partition = replica.partition
        if self.stopping and self.metadata.takes_shortcuts:
            return partition.role is Role.LEADER and len(partition.maximal_isr) > 1
        return acks != ACKS_ALL and partition.holds_unreplicated

    def lacking_unreplicated(self) -> set[int]:
        """Return the in-sync followers that lack a record which this leader has taken without acks=all."""
        led = (replica.partition for replica in self.replicas.values() if replica.partition.role is Role.LEADER)
        return {follower for partition in led for follower in partition.lacking_unreplicated()}

    def remove_lacking_followers(self) -> None:
        """Start removing those followers from the ISRs, so that they are not elected after this broker's exit."""
        for replica in list(self.replicas.values()):
            replica.partition.is_leaving = True
            self._acknowledge_and_notify(replica)

    # --- appends and fetches

    def check_append(self, replica: Replica, acks: int) -> None:
        """Raise `KafkaError` (NOT_LEADER_OR_FOLLOWER or NOT_ENOUGH_REPLICAS) if this broker may not append now."""
        error = replica.partition.produce_error(acks)
        if error is not ErrorCode.NONE or not self.may_serve():
            raise KafkaError(error or ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if acks != ACKS_ALL and self.holds_writes(replica, acks):
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)

    def appended(
        self,
        replica: Replica,
        written: Appended,
        acknowledge: Acknowledge | None = None,
        *,
        acks: int = ACKS_ALL,
        is_batched: bool = False,
    ) -> None:
        """Record an append by the leader. There must be no `await` between `check_append` and this call.

        With acks=all, `acknowledge` is called when every in-sync replica has the records: either during this call, or
        from `follower_fetched` when the last follower fetches past them. With `is_batched`, the caller calls
        `answer_followers` after the last of its appends.
        """
        if self.counters is not None:
            records = written.last_offset - written.first_offset + 1
            self.counters.add(replica.topic, messagesin_total=records, bytesin_total=written.size_bytes)
        self._apply_flush_settings(replica)
        replica.partition.appended(replica.log.log_end_offset, acks)
        if acknowledge is not None:
            replica.partition.wait_for(written.last_offset + 1, acknowledge)
        self._to_notify.update(self._mark(replica))
        if not is_batched:
            self._there_is_news.set()
        self._acknowledge_and_notify(replica)

    def when_committed(self, replica: Replica, acknowledge: Acknowledge) -> None:
        """Call `acknowledge` once everything currently in the leader's log is committed."""
        replica.partition.wait_for(replica.log.log_end_offset, acknowledge)
        self._acknowledge_and_notify(replica)

    def fail_unacknowledged(self, replica: Replica) -> None:
        """Reject the appends that wait for followers with NOT_LEADER_OR_FOLLOWER. Their records stay in the log."""
        replica.partition.fail_unacknowledged()
        self._acknowledge_and_notify(replica)

    def follower_fetched(self, replica: Replica, follower: int, broker_epoch: int, offset: int, *versions: int) -> None:
        """Record that a follower has all records before `offset`, and which versions of the znodes it has read."""
        replica.partition.follower_fetched(follower, broker_epoch, offset, monotonic_ms(), *versions)
        self._acknowledge_and_notify(replica)

    def limits_of(self, replica: Replica, follower: int) -> Limits:
        """Return this broker's throttles for a copy to an out-of-sync `follower`, which may be this broker."""
        assignment = replica.partition.assignment
        return throttles.limits_of(self._live.present, self.broker_id, replica.where, assignment, follower)

    def copied(self, replica: Replica, leader_high_watermark: int) -> None:
        """Record that a follower has appended or truncated, so that its log is a prefix of the leader's."""
        replica.partition.copied(replica.log.log_end_offset, leader_high_watermark)
        self._apply_flush_settings(replica)
        self._acknowledge_and_notify(replica)

    def delete_records(self, replica: Replica, offset: int) -> None:
        """Advance a replica's log start offset to the committed `offset`. May raise `KafkaError`.

        A coordinator's log deletes only records that have been copied to its end, so it first syncs the copies.
        """
        if replica.topic in INTERNAL_TOPICS:
            replica.log.delete_after_sync(offset)
        else:
            replica.log.delete_records(offset)
        self._flusher.schedule(replica)

    def flush(self, replica: Replica) -> None:
        """Start a sync of a replica's log, whatever its flush settings are."""
        self._flusher.schedule(replica, at_once=True)

    def _apply_flush_settings(self, replica: Replica) -> None:
        """Schedule the next sync, and hold back the high watermark while the flush settings require a sync."""
        log = replica.log
        replica.partition.flushed(log.flushed_offset if log.is_flush_due else None)
        self._flusher.schedule(replica)

    def _on_flushed(self, replica: Replica) -> None:
        """Resume the acknowledgements and fetches that waited for a sync. Also called when settings change."""
        self._apply_flush_settings(replica)
        while replica.flush_waiters and replica.flush_waiters[0].end_offset <= replica.log.flushed_offset:
            replica.partition.acknowledgements.append((replica.flush_waiters.popleft().acknowledge, ErrorCode.NONE))
        if (fetcher := self._fetchers.get(replica.partition.leader)) is not None:
            fetcher.flushed(replica)
        self._acknowledge_and_notify(replica)

    def _damage_changed(self, replica: Replica) -> None:
        """Write the replica's report of damage, and resume whatever has waited for the check or the repair."""
        if self.replicas.get(replica.where) is replica:
            self._on_flushed(replica)
            self.notify_followers(replica)
            replica.answer_waiting_consumers()
            self.metadata.notify()

    def isr_written(self, replica: Replica, change: IsrChange) -> None:
        """Record that an ISR change or a log end report was written."""
        replica.partition.isr_written(change)
        if change.state.damaged:
            self.metadata.notify()  # a repair waits for its report
        self._acknowledge_and_notify(replica)

    def check_followers(self) -> None:
        """Write pending ISR changes: remove lagging followers, and retry writes that failed."""
        now_ms = monotonic_ms()
        for replica in list(self.replicas.values()):
            replica.partition.tick(now_ms)
            if replica.partition.role is not Role.FOLLOWER or replica.log.facts.was_damaged:
                self._acknowledge_and_notify(replica)

    def _acknowledge_and_notify(self, replica: Replica) -> None:
        """Acknowledge newly committed records, wake waiting consumers, and write any pending ISR change."""
        partition = replica.partition
        if partition.acknowledgements and not replica.is_acknowledging:
            self._acknowledge_in_order(replica)
        if partition.high_watermark != replica.notified_high_watermark:
            if not 0 < replica.notified_high_watermark < partition.high_watermark:
                # At startup, `data_directory.py` detects missing logs by comparing them with the checkpoint.
                self._checkpoint_is_due.set()
            replica.notified_high_watermark = partition.high_watermark
            if self.pushes_high_watermarks and partition.role is Role.LEADER:
                self.notify_followers(replica)
            else:
                self._mark(replica)
            replica.answer_waiting_consumers()
        if partition.role is Role.LEADER:
            was_holding = partition.holds_unreplicated
            change = partition.isr_change(monotonic_ms(), replica.has_log_start)
            if self.stopping or (was_holding and not partition.holds_unreplicated):
                self.metadata.notify()  # the controlled shutdown or the held writes may go on
        else:
            change = partition.log_end_report(replica.log.leader_epochs)
        if (change := change or partition.damage_report()) is not None:
            self.isr_writer.write(replica, change)

    def _acknowledge_in_order(self, replica: Replica) -> None:
        """Call the due acknowledgements in log order, in which a coordinator must apply its records.

        A callback may append again. Even if that append is committed at once, it is acknowledged after the others.
        """
        partition, replica.is_acknowledging = replica.partition, True
        try:
            while partition.acknowledgements:
                due, partition.acknowledgements = partition.acknowledgements, []
                for acknowledge, error in due:
                    fenced = error is ErrorCode.NONE and not self.may_serve()
                    acknowledge(ErrorCode.NOT_LEADER_OR_FOLLOWER if fenced else error)
        finally:
            replica.is_acknowledging = False

    def notify_followers(self, replica: Replica) -> None:
        """Wake the replica's waiting followers. A separate task responds, so that several appends share a response."""
        self._to_notify.update(self._mark(replica))
        self._there_is_news.set()

    async def _answer_waiting_followers(self) -> None:
        while True:
            await self._there_is_news.wait()
            self._there_is_news = trio.Event()
            self.answer_followers()

    def answer_followers(self) -> None:
        """Respond to the waiting followers that have something new to fetch."""
        sessions, self._to_notify = self._to_notify, set()
        for session in sessions:
            if session.waiting is not None:
                session.waiting.answer_if_enough()

    def _mark(self, replica: Replica, without: Container[int] = ()) -> list[FetchSession]:
        """Mark the replica as changed in its followers' fetch sessions, and return those sessions."""
        sessions, brokers = self.sessions, replica.partition.assignment.replicas
        followers = [sessions[broker] for broker in brokers if broker in sessions and broker not in without]
        for session in followers:
            session.mark(replica.key)
        return followers

    # --- housekeeping

    async def run(self) -> None:
        """Run lag checks, handovers, checkpoints, retention, compaction and flushing. Close all logs if cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._check_lags)
                nursery.start_soon(self._handovers.run)
                nursery.start_soon(self._delete_old_records)
                nursery.start_soon(self._remove_discarded)
                nursery.start_soon(self.cleaner.run)
                nursery.start_soon(self._flusher.run)
                nursery.start_soon(self._follow_settings)
                while True:
                    with trio.move_on_after(CHECKPOINT_INTERVAL_S):
                        await self._checkpoint_is_due.wait()
                    self._checkpoint_is_due = trio.Event()
                    self._write_checkpoint()
                    await trio.sleep(CHECKPOINT_PAUSE_S * len(self.replicas))
        finally:
            self._write_checkpoint()
            for replica in self.replicas.values():
                if (fetcher := self._fetchers.get(replica.partition.leader)) is not None:
                    fetcher.remove(replica)  # it may have a response in hand
                replica.log.close()

    def _write_checkpoint(self) -> None:
        replicas = (replica for replica in self.replicas.values() if not replica.is_discarding)
        offsets = {(r.topic, r.number, r.topic_id): r.partition.high_watermark for r in replicas}
        if not self.metadata.complete:
            offsets = self._checkpointed | offsets  # some logs are not open yet
        self._store_checkpoint(offsets)

    def before_shortening(
        self, topic: str, number: int, topic_id: bytes, end_offset: int = 0, along_with: Container[str] = ()
    ) -> None:
        """Make sure that the checkpoint has no high watermark beyond `end_offset` for a log that is about to end there.

        The next start would take it for a loss of data (`data_directory.py`). The whole topic is left out until the
        next checkpoint, as are the topics `along_with`, so that deleting thousands of logs costs one write. Raise
        `KafkaError` if that write fails, which also stops the broker.
        """
        if any(self._checkpointed.get((topic, number, of), 0) > end_offset for of in (topic_id, b"")):
            others = {
                key: offset
                for key, offset in self._checkpointed.items()
                if key[0] != topic and key[0] not in along_with
            }
            if failure := self._store_checkpoint(others):
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, failure)
            self._checkpoint_is_due.set()

    def _store_checkpoint(self, offsets: dict[tuple[str, int, bytes], int]) -> str | None:
        """Write the checkpoint. If that fails, stop the broker and return the reason."""
        if offsets == self._checkpointed:
            return None
        try:
            write_offsets(f"{self.data_dir}/{HIGH_WATERMARKS}", offsets)
            self._checkpointed = offsets
        except OSError as error:
            self._report_disk_failure(failure := f"a checkpoint in {self.data_dir} was not written: {error}")
            return failure
        return None

    async def _check_lags(self) -> None:
        while True:
            allowed_ms = self._live.present.get(REPLICA_LAG_TIME_MAX_MS)
            await trio.sleep(max(LAG_CHECK_MIN_S, allowed_ms / 1000 / LAG_CHECKS))
            self.check_followers()

    def _end_idle_fetches(self) -> None:
        """Keep a fetch that waits for longer than the new replica.lag.time.max.ms from counting as lag."""
        for follower, session in self.sessions.items():
            if session.waiting is not None:
                self.heard_ms[follower] = monotonic_ms()
        for fetcher in self._fetchers.values():
            fetcher.fetch_again()

    def _apply_replica_selector(self) -> None:
        self.followers_serve = bool(self._live.present.get(REPLICA_SELECTOR))
        self.pushes_high_watermarks = self.followers_serve and self.metadata.takes_shortcuts

    async def _follow_settings(self) -> None:
        """Apply each change of the settings to the replicas that it affects."""
        previous_lag_ms = 0
        defaults = {znodes.CONFIG_CLUSTER, znodes.broker_config_path(self.broker_id)}
        changed_znodes = set(defaults)
        self._live.listeners.append(changed_znodes.add)
        while True:
            changed = self._live.changed
            if (lag_ms := self._live.present.get(REPLICA_LAG_TIME_MAX_MS)) < previous_lag_ms:
                self._end_idle_fetches()
            previous_lag_ms = lag_ms
            self._apply_replica_selector()
            affects_all = not changed_znodes.isdisjoint(defaults)
            topics = {znode.removeprefix(f"{znodes.CONFIG_TOPICS}/") for znode in changed_znodes}
            changed_znodes.clear()
            for replica in [replica for replica in self.replicas.values() if affects_all or replica.topic in topics]:
                replica.log.settings, replication = self._settings_of(replica.topic)
                replica.partition.apply_settings(replication)
                self._on_flushed(replica)
                if replica.log.settings.compact:
                    self.cleaner.wake()
            await changed.wait()

    async def _delete_old_records(self) -> None:
        """Delete expired segments at the end of each check interval, but not at startup.

        Records may already be older than `retention.ms` when written, because application tests often use timestamps
        from 0. As with Apache Kafka, consumers have one interval to read them.
        """
        while True:
            interval_ms = self._live.present.get(LOG_RETENTION_CHECK_INTERVAL_MS)
            with trio.move_on_after(interval_ms / 1000) as interval:
                while self._live.present.get(LOG_RETENTION_CHECK_INTERVAL_MS) == interval_ms:
                    await self._live.changed.wait()
            if not interval.cancelled_caught:
                continue
            for replica in list(self.replicas.values()):
                try:
                    if replica.log.delete_old_segments(wall_ms(), replica.partition.high_watermark):
                        self._mark(replica)
                        self._flusher.schedule(replica)
                except DamagedLogError:
                    pass  # the log is repaired first
                except KafkaError as error:
                    self.channel.log("error", "retention_failed", topic=replica.topic, reason=str(error))

    async def _remove_discarded(self) -> None:
        while True:
            await trio.to_thread.run_sync(remove_discarded, self.data_dir)
            await trio.sleep(DISCARD_INTERVAL_S)
