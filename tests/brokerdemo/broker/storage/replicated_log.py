"""Random histories of one partition with three replicas, without a cluster. A history takes about 0.2 s.

The replica managers, the Fetch handler, the fetchers, the cleaner and the logs are real, and so are the simulation's
disks and checks. The history plays the controller and the network, and calls everything directly.
"""

import ctypes
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import greenlet

from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.core.controller.log_recovery import most_complete
from brokerdemo.broker.core.replication.fetch_session import NEW_SESSION
from brokerdemo.broker.metadata.metadata_cache import MetadataCache
from brokerdemo.broker.replication.log_cleaner import Cleaner
from brokerdemo.broker.replication.replica_fetcher import question
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.serving.request_handlers.fetch import fetch
from brokerdemo.broker.storage import power_cuts
from brokerdemo.broker.storage.log_directory import remove_discarded
from brokerdemo.broker.timers import wall_ms
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment, topic_config_path
from brokerdemo.kafka.api.fetch import FETCH, FetchRequest, FetchTopic, ReplicaState
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record, TxnMarker, build
from brokerdemo.kafka.server_connection import Request
from tests.simulation.checks.committed_log import NAME, CommittedLog, read_log
from tests.simulation.checks.storage_invariants import problems_of_replica
from tests.simulation.system import file_seams
from tests.simulation.system.disk import Crash, Disk
from tests.simulation.system.kernel import kernel

TOPIC_ID = b"x" * 16
ASSIGNMENT = ReplicaAssignment((1, 2, 3))
STEPS = 150

_abandoned: list[object] = []
"""The work that crashes have interrupted. Collecting it would run its `finally` blocks, possibly in a later test."""
ctypes.pythonapi.Py_IncRef(ctypes.py_object(_abandoned))  # not at exit either: a running generator cannot be closed


@contextmanager
def simulated_disks() -> Iterator[None]:
    originals = {module: dict(vars(module)) for module in file_seams.changed_modules()}
    file_seams.install()
    try:
        yield
    finally:
        kernel.current = None
        for module, names in originals.items():
            vars(module).update(names)


class Broker:
    """One broker across its restarts. It is the current process while `call` runs."""

    is_alive = False  # the disk reads this only after a crash, which always kills the broker here

    def __init__(self, broker_id: int, path: Path, settings: dict[str, object]) -> None:
        self.id, self.name, self.disk = broker_id, f"broker {broker_id}", Disk(path)
        self.live = LiveSettings({}, broker_id)
        self.live.put(topic_config_path("t"), {"min.insync.replicas": 1, **settings})
        self.epoch = self.isolated_until = 0

    def start(self, state: PartitionState, version: int, *, has_lost_power: bool) -> None:
        _abandoned.append(getattr(self, "cleaning", None))
        self.cleaning = None
        if has_lost_power:
            for directory in power_cuts.log_directories(self.disk.path):
                power_cuts.repair_log(directory)
            power_cuts.sync_logs(self.disk.path)
        metadata = MetadataCache()
        metadata.put_topic("t", TOPIC_ID, {0: ASSIGNMENT})
        channel, nursery = (SimpleNamespace(broker_id=self.id, emit=_ignore, log=_ignore, start_soon=_ignore),) * 2
        self.manager = ReplicaManager(
            self.id, str(self.disk.path), channel, metadata, self.live, nursery, may_serve=_yes
        )
        self.manager.isr_writer.write = _ignore
        self.manager.disk_failed = Mock(side_effect=AssertionError)
        self.epoch += 1
        self.manager.registered(self.epoch)
        self.manager.become_leader_or_follower("t", TOPIC_ID, 0, ASSIGNMENT, state, version)
        self.replica = self.manager.replicas["t", 0]
        self.log, self.partition = self.replica.log, self.replica.partition

    def call(self, function: Callable[[], object]) -> bool:
        """Call `function` as this broker. Return False if it crashed meanwhile."""
        kernel.current, turn = self, greenlet.greenlet(function)
        try:
            turn.switch()
        finally:
            kernel.current = self.disk.crash = None
        return turn.dead

    def abandon_turn(self) -> None:
        _abandoned.append(greenlet.getcurrent())
        greenlet.getcurrent().parent.switch()


def _ignore(*_arguments: object, **_options: object) -> None:
    pass


def _yes() -> bool:
    return True


class History:
    """One history. Each of its operations takes the broker that performs it, or that it concerns."""

    def __init__(self, seed: int, directory: Path) -> None:
        self.random = rng = kernel.random
        rng.seed(seed)
        self.trace: list[str] = []
        self._numbers = count()
        self._crash_chance = rng.choice((0, 0.05, 0.2))
        settings = {
            "cleanup.policy": rng.choice(("delete", "compact", "compact,delete")),
            "segment.bytes": rng.choice((130, 130, 300, 100_000, 100_000)),
            "retention.bytes": rng.choice((-1, 0, 600)),
            "delete.retention.ms": 0,
        }
        self.brokers = {n: Broker(n, directory / str(n), settings) for n in ASSIGNMENT.replicas}
        self.model = CommittedLog("t", 0)
        self.model.is_compacted = "compact" in settings["cleanup.policy"]
        self.state, self.version = PartitionState(1, 0, ASSIGNMENT.replicas, 1, {}), 0
        for broker in self.brokers.values():
            broker.call(lambda broker=broker: broker.start(self.state, 0, has_lost_power=False))

    @property
    def leader(self) -> Broker:
        return self.brokers[self.state.leader]

    def run(self) -> None:
        rng = self.random
        weights = {self.append: 25, self.append_marker: 8, self.delete_records: 5}
        weights |= {self.leave_behind: 1, self.cut_power_after_deletion: 3}
        at_leader = set(weights)
        weights |= {self.replicate: 50, self.clean: 12, self.apply_retention: 4, self.flush: 5, self.tidy_up: 2}
        weights |= {self.isolate: 3, self.elect: 4, self.kill: 3, self.cut_power: 2, self.cut_power_to_all: 0.7}
        weights = {operation: weight * rng.choice((0.1, 1, 1, 2)) for operation, weight in weights.items()}
        for operation in rng.choices(list(weights), list(weights.values()), k=STEPS):
            broker = self.leader if operation in at_leader else self.brokers[rng.randint(1, 3)]
            self.trace.append(f"{operation.__name__}({broker.id}) {self._describe()}")
            operation(broker)
            self._note_commits()
            self._check(broker)
        for broker in self.brokers.values():
            self.kill(broker)
            self._check(broker)

    def _describe(self) -> str:
        logs = [
            (b.log.log_start_offset, b.partition.high_watermark, b.log.log_end_offset) for b in self.brokers.values()
        ]
        return f"leader={self.state.leader} epoch={self.state.leader_epoch} isr={self.state.isr} logs={logs}"

    def _attempt(self, broker: Broker, function: Callable[[], object]) -> None:
        """Let a broker call a function, and sometimes crash between two of its file operations."""
        if self.random.random() < self._crash_chance:
            broker.disk.crash = Crash(lambda *_: True, self.random.randrange(self.random.choice((4, 30))), _ignore)
        if not broker.call(function):
            self.trace.append("  crashes")
            self.random.choice((self.kill, self.cut_power))(broker)

    # --- checks

    def _note_commits(self) -> None:
        leader, model = self.leader, self.model
        if (end := leader.partition.high_watermark) > model.end:
            model.extend(read_log(leader.log, max(model.end, leader.log.first_offset), end), end)

    def _check(self, broker: Broker) -> None:
        log, high_watermark = broker.log, broker.partition.high_watermark
        assert log.log_start_offset <= log.last_stable_offset(high_watermark) <= high_watermark <= log.log_end_offset
        assert broker.id not in self.state.isr or log.log_end_offset >= self.model.end
        assert list(problems_of_replica(broker.replica, self.model)) == []

    # --- the leader's clients

    def append(self, leader: Broker) -> None:
        rng, log = self.random, leader.log
        number = next(self._numbers)
        name, producer_id = b"%d" % number, rng.choice((-1, 1, 2, 3))
        records = [
            Record(rng.choice((None, b"v", b"v", b"v")), b"%d" % rng.randrange(5), wall_ms(), ((NAME, name),))
            for _ in range(rng.randint(1, 2))
        ]
        # A producer that the leader has forgotten does not begin with 0 again.
        sequence = log.producers.last_sequence(producer_id, 0) + 1 or 1000 * number
        producer = {"producer_epoch": 0, "base_sequence": sequence}
        batch = build(
            records, producer_id=producer_id, is_transactional=producer_id > 1, **(producer if producer_id > 0 else {})
        )

        def write() -> None:
            written = log.append_as_leader(memoryview(batch), self.state.leader_epoch)

            def acknowledge(error: ErrorCode) -> None:
                self._note_commits()
                assert error or (written.first_offset, name) in self.model.names, "a lost record was acknowledged"

            leader.manager.appended(leader.replica, written, acknowledge)

        self._attempt(leader, write)

    def append_marker(self, leader: Broker) -> None:
        producer_id, marker = self.random.choice((2, 3)), TxnMarker(self.random.random() < 0.5, 0)

        def write() -> None:
            written = leader.log.append_marker(producer_id, 0, marker, wall_ms(), self.state.leader_epoch)
            leader.manager.appended(leader.replica, written)

        self._attempt(leader, write)

    def delete_records(self, leader: Broker, offset: int | None = None) -> None:
        high_watermark = leader.partition.high_watermark
        if offset is None:
            offset = self.random.choice((high_watermark, self.random.randint(0, high_watermark)))
        self.model.deletable = max(self.model.deletable, offset)
        self._attempt(leader, lambda: leader.manager.delete_records(leader.replica, offset))

    # --- each broker's background tasks

    def replicate(self, follower: Broker) -> None:
        truncations = follower.log.truncations
        for _ in range(self.random.choice((1, 2, 8))):
            if follower is not self.leader and follower.isolated_until <= len(self.trace):
                self._fetch(follower, self.leader)
        if follower.log.truncations > truncations and self.random.random() < 0.4:
            # A truncation begins a segment, after which a deletion can remove everything that was saved before it.
            self.delete_records(self.leader)
            if follower is not self.leader:
                self._fetch(follower, self.leader)
            self.kill(follower)

    def _fetch(self, follower: Broker, leader: Broker) -> None:
        asked, responses = question(follower.replica, -1), []
        asked.partition_max_bytes = self.random.choice((1, 400))
        sender = ReplicaState(replica_id=follower.id, replica_epoch=follower.epoch)
        topics = [FetchTopic(topic_id=TOPIC_ID, partitions=[asked])]
        body = FetchRequest(replica_state=sender, max_wait_ms=0, min_bytes=1, session_epoch=NEW_SESSION, topics=topics)
        apis = SimpleNamespace(replica_manager=leader.manager, metadata=leader.manager.metadata, live=leader.live)
        pending = SimpleNamespace(connection=SimpleNamespace(mark_as_broker=_ignore), answer=responses.append)
        fetch(apis, Request(FETCH, 16, 1, "follower", body), pending)
        self._note_commits()
        if follower.id not in self.state.isr and leader.partition._remotes[follower.id].log_end_offset >= max(
            leader.partition.high_watermark, leader.partition.epoch_start_offset
        ):
            self._set_state(isr=(*self.state.isr, follower.id))
        data = responses[0].responses[0].partitions[0]
        data.records = memoryview(data.records.read_bytes() if data.records else b"")
        self._attempt(follower, lambda: follower.manager.fetcher(leader.id)._apply_partition(follower.replica, data))

    def clean(self, broker: Broker) -> None:
        """Run some steps of a compaction, which other operations may interrupt."""
        if broker.cleaning is None and broker.log.settings.compact:
            stable = broker.log.last_stable_offset(broker.partition.high_watermark)
            cleaner = Cleaner(broker.log, stable, wall_ms())
            cleaner.may_remove_tombstones = len(self.state.isr) == len(self.brokers)
            broker.cleaning = cleaner.run()

        def work() -> None:
            for _ in range(self.random.choice((10, 1000))):
                if (paths := next(broker.cleaning, "finished")) == "finished":
                    broker.cleaning = None
                    return
                power_cuts.sync_files(paths or ())

        if broker.cleaning is not None:
            self._attempt(broker, work)

    def apply_retention(self, broker: Broker) -> None:
        high_watermark = broker.partition.high_watermark
        if broker.log.settings.retention_bytes >= 0:
            self.model.deletable = max(self.model.deletable, high_watermark)
            self._attempt(broker, lambda: broker.log.delete_old_segments(wall_ms(), high_watermark))

    def flush(self, broker: Broker) -> None:
        def sync() -> None:
            flush = broker.log.begin_flush()
            power_cuts.sync_files(flush.paths)
            broker.log.finish_flush(flush)

        self._attempt(broker, sync)

    def tidy_up(self, broker: Broker) -> None:
        self._attempt(broker, lambda: (broker.manager._write_checkpoint(), remove_discarded(broker.disk.path)))

    # --- the controller, and faults

    def _set_state(self, *, dead: tuple[Broker, ...] = (), **changes: object) -> None:
        if "leader" in changes:
            changes["leader_epoch"] = self.state.leader_epoch + 1
        self.state, self.version = replace(self.state, **changes), self.version + 1
        for broker in self.brokers.values():
            if broker not in dead:
                broker.manager.become_leader_or_follower("t", TOPIC_ID, 0, ASSIGNMENT, self.state, self.version)

    def isolate(self, broker: Broker) -> None:
        """Keep a broker from fetching for a while. A leader first accepts some records that nobody else gets."""
        for _ in range(self.random.randrange(8) if broker is self.leader else 0):
            self.append(self.leader)
        if others := tuple(each for each in self.state.isr if each != broker.id):
            broker.isolated_until = len(self.trace) + self.random.choice((0, 15, 30))
            self._set_state(leader=self.random.choice(others), isr=others)

    def leave_behind(self, former: Broker) -> None:
        """Replace the leader, and let it return only after its successor has deleted about as far as it had written."""
        self.isolate(former)
        end_offset = former.log.log_end_offset + self.random.choice((0, 0, 1, 4))
        for _ in range(15):
            if self.leader is former or self.leader.partition.high_watermark >= end_offset:
                break
            self.random.choice((self.append, self.append, self.append_marker))(self.leader)
            for member in 2 * self.state.isr:
                if member != self.state.leader:
                    self._fetch(self.brokers[member], self.leader)
            self._note_commits()
        self.delete_records(self.leader, self.leader.partition.high_watermark)
        former.isolated_until = 0
        self.replicate(former)

    def elect(self, broker: Broker) -> None:
        if broker.id in self.state.isr:
            self._set_state(leader=broker.id)

    def kill(self, broker: Broker, *, has_lost_power: bool = False) -> None:
        """Restart a broker. After a kill, it may stay in the ISR and even lead, as it has lost nothing."""
        others = tuple(each for each in self.state.isr if each != broker.id)
        isr = others if others and (has_lost_power or self.random.random() < 0.7) else self.state.isr
        self._set_state(dead=(broker,), leader=self.random.choice(isr), isr=isr)
        self._start(broker, has_lost_power=has_lost_power)

    def cut_power(self, broker: Broker) -> None:
        if self.state.isr == (broker.id,):
            self.cut_power_to_all(broker)
        else:
            self.random.choice((broker.disk.lose_power, broker.disk.lose_power, broker.disk.wipe))()
            self.kill(broker, has_lost_power=True)

    def cut_power_after_deletion(self, leader: Broker) -> None:
        """Let a log start offset inside a batch reach the disk before the records, and then cut the power."""
        files = leader.log.files
        paths = [files.start_path, files.metadata_path, files.path, str(leader.disk.path)]
        inside = [batch.end - 1 for batch in self.model.batches if batch.header.last_offset_delta]
        if inside and leader.log.log_start_offset < inside[-1] < leader.partition.high_watermark:
            self.delete_records(leader, inside[-1])
            leader.call(lambda: power_cuts.sync_files(paths))
            self.cut_power(leader)

    def cut_power_to_all(self, _broker: Broker) -> None:
        brokers, model = tuple(self.brokers.values()), self.model
        synced_end = min(model.end, max(self.brokers[member].log.flushed_offset for member in self.state.isr))
        self._set_state(dead=brokers, leader=-1)
        for broker in brokers:
            broker.disk.lose_power()
            self._start(broker, has_lost_power=True)
        ends = {each.id: each.partition.log_end(each.log.leader_epochs) for each in brokers}
        leader = self.brokers[most_complete(self.state, ends)]
        committed = {(batch.end, batch.header.partition_leader_epoch) for batch in model.batches}
        batches = read_log(leader.log, leader.log.first_offset, leader.log.log_end_offset)
        kept = [batch.end for batch in batches if (batch.end, batch.header.partition_leader_epoch) in committed]
        surviving_end = min(model.end, max([leader.log.first_offset, *kept]))
        assert surviving_end >= synced_end or synced_end <= model.deletable, "synced records were lost"
        model.give_up(surviving_end)
        self._set_state(leader=leader.id, isr=(leader.id,))

    def _start(self, broker: Broker, *, has_lost_power: bool) -> None:
        if has_lost_power and self.random.random() < 0.2:
            broker.disk.crash = Crash(lambda *_: True, self.random.randrange(30), broker.disk.lose_power)
        while not broker.call(lambda: broker.start(self.state, self.version, has_lost_power=has_lost_power)):
            self.trace.append("  loses power during the repair")
