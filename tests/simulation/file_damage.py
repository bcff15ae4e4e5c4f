"""The phase in which files are damaged, while the clients work and an operator changes the cluster.

Each round damages files of one broker, which is running, killed or shut down. A partition always keeps a whole copy of
each record, so nothing may be lost, and every log must become whole again without help.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import trio

from brokerdemo.broker.storage.batch_scan import Hole
from tests.brokerdemo.broker.storage.file_damage import DAMAGES

from .checks.committed_log import remember_batches, remembered
from .checks.replication_invariants import ReplicationInvariants
from .checks.storage_invariants import problems_of_replica
from .cluster import BrokerProcess, Cluster, Observer
from .faults import STOP_WITHIN_S
from .operations import Operations
from .system.kernel import kernel
from .system.trio_process import until


class FileDamage(Observer):
    """Damages files. It also checks that no other fault, such as a power cut, passes for the loss of batches."""

    def __init__(self, cluster: Cluster, replication: ReplicationInvariants, operations: Operations) -> None:
        self._cluster = cluster
        self._logs = replication.logs
        self._operations = operations
        self._random = kernel.random

    def emitted(self, broker: BrokerProcess, event: dict[str, Any]) -> None:
        if event["event"] == "log_damaged" and event["offsets"]:
            log = broker.broker.replicas.replicas[event["topic"], event["partition"]].log
            if log.directory not in remembered:
                kernel.fail(f"{broker.name} takes an intact log for damaged: {event}")

    async def run(self) -> None:
        """Run one round. The cluster must be healthy."""
        cluster, rng, operations = self._cluster, self._random, self._operations
        broker = rng.choice(list(cluster.brokers.values()))
        replicas = [r for r in broker.replicas if r.log.size_bytes and len(r.partition.isr) > 1]
        chosen = rng.sample(replicas, min(len(replicas), rng.randint(1, 3)))
        when = rng.choice(("running", "running", "killed", "shut down"))
        if when == "shut down":
            broker.terminate()
            with trio.move_on_after(STOP_WITHIN_S):
                await until(lambda: not broker.is_alive)
        if when != "running":
            cluster.kill(broker)
            cluster.data_losses[broker.id] = cluster.data_losses.get(broker.id, 0) + 1
        for replica in chosen:
            if replica in broker.replicas:
                remember_batches(replica.log)
                log, summary = Path(replica.log.directory), Path(replica.log.files.summary_path)
                self._damage_one_of(*rng.choice([(log, "*.log"), (log, "*")] * 5 + [(summary.parent, summary.name)]))
        if when != "running" and rng.random() < 0.3:
            self._damage_one_of(broker.disk.path, "*")
        cluster.start(broker.id)
        await trio.sleep(rng.choice((0, 0.01, 1)) * cluster.parameters.session_s)
        if rng.random() < 0.5:
            await rng.choice((operations.reassign, operations.change_topic_settings))(broker.id)

    def _damage_one_of(self, directory: Path, pattern: str) -> None:
        files = [path for path in sorted(directory.glob(pattern)) if path.is_file() and path.stat().st_size]
        if files:
            path, damage = self._random.choice(files), self._random.choice(DAMAGES)
            kernel.note("history", f"damages {path}: {damage.__name__}")
            damage(path, self._random)
            if not path.exists():
                self._cluster.disks[int(path.parts[0].removeprefix("disk"))].deleted(str(path))

    def problems(self) -> Iterator[str]:
        """Yield the damage that is left. A segment that is no longer a part of its log may stay as it is."""
        for partition in self._cluster.stored.partitions.values():
            if partition.state is not None and partition.state.damaged:
                yield f"{partition} has the damage {partition.state.damaged}"
        for broker in self._cluster.brokers.values():
            for log in (replica.log for replica in broker.replicas):
                if log.damaged_segments or log.facts.rebuilt:
                    yield f"{broker.name} has not repaired {log.name}"
                for segment, _ in log._segments if log.directory in remembered else ():
                    if segment.indexes.damaged_paths() or any(isinstance(part, Hole) for part in segment._scan()):
                        yield f"{broker.name} has not found the damage of {segment.path}"

    def check_repaired(self) -> None:
        """Check that the repaired logs are what they should be, and let the other checks read them again."""
        for broker in self._cluster.brokers.values():
            # A log that has moved away is not opened, and is still damaged if its partition returns.
            for replica in [each for each in broker.replicas if each.log.directory in remembered]:
                del remembered[replica.log.directory]
                for problem in problems_of_replica(replica, self._logs[replica.key]):
                    kernel.fail(f"{broker.name} {problem}")
