"""The settings of a cluster and its topics, as far as its events show them."""

from collections.abc import Mapping
from typing import Any, Final

from brokerdemo.common import event_types as ev
from brokerdemo.common.events import UNCLEAN_ELECTIONS, UNSAFE
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.min_isr import configured_min_isr, effective_min_isr
from brokerdemo.observe.model.entities import Partition

# These repeat `znodes` and `brokerdemo.broker.settings`, which are too slow to import for `brokerdemo status`.
CLUSTER_CONFIG, TOPIC_CONFIGS = "/config/cluster", "/config/topics/"
MIN_ISR: Final = "min.insync.replicas"
TRANSACTIONS_MIN_ISR: Final = "transaction.state.log.min.isr"
DEFAULT_MIN_ISR: Final = 2


class Settings:
    """The settings that were written and those that brokers have applied."""

    def __init__(self) -> None:
        self.applied: dict[str, Mapping[str, Any]] = {}
        """The settings that brokers have applied, by znode."""
        self.written: dict[str, Mapping[str, str | None]] = {}
        """The settings that are stored, by znode."""
        self._unsafe: str | None = None
        self._default_min_isr = DEFAULT_MIN_ISR
        self._transactions_min_isr: int | None = None

    @property
    def warnings(self) -> list[str]:
        """A sentence for each safety mechanism that is disabled."""
        warnings = [text for name, text in UNSAFE.items() if name == self._unsafe]
        for znode in (znode for znode, applied in self.applied.items() if applied.get(UNCLEAN_ELECTIONS)):
            where = f"topic {znode.removeprefix(TOPIC_CONFIGS)}" if znode.startswith(TOPIC_CONFIGS) else "all topics"
            warnings.append(f"Replicas that are not in sync may lead {where}: records can be lost")
        return warnings

    def of_topic(self, topic: str, name: str) -> Any:
        """Return the value that brokers have applied for a topic's setting, or None if it has its default."""
        cluster = self.applied.get(CLUSTER_CONFIG, {})
        return self.applied.get(TOPIC_CONFIGS + topic, {}).get(name, cluster.get(name))

    def may_move(self, topic: str) -> bool:
        """Return False if the user has turned off the replacement of a topic's lost replicas."""
        return str(self.of_topic(topic, "reassign.delay.ms")) != "-1"

    def min_isr(self, key: TopicPartition, partition: Partition) -> int:
        """Return the number of in-sync replicas that a partition's leader requires for a write with `acks=all`."""
        cluster = self.applied.get(CLUSTER_CONFIG, {})
        configured = configured_min_isr(
            key.topic,
            of_topic=self.applied.get(TOPIC_CONFIGS + key.topic, {}).get(MIN_ISR),
            of_transactions=cluster.get(TRANSACTIONS_MIN_ISR, self._transactions_min_isr),
            of_cluster=cluster.get(MIN_ISR, self._default_min_isr),
        )
        return effective_min_isr(int(configured), partition.original or partition.replicas, partition.target)

    def note_start(self, event: ev.ClusterStarting) -> None:
        """Record the cluster's defaults, which `--like-kafka` changes, and the value of `--unsafe`."""
        self._default_min_isr = event.get("min_insync_replicas", DEFAULT_MIN_ISR)
        self._transactions_min_isr = event.get("transactions_min_isr")
        self._unsafe = event.get("unsafe")

    def note_written(self, event: ev.ConfigWritten) -> None:
        self.written[event["znode"]] = _merged(self.written.get(event["znode"], {}), event["settings"])

    def note_applied(self, event: ev.ConfigApplied) -> bool:
        """Record the settings that a broker has applied, and return True if they differ from the known ones."""
        if not isinstance(changed := event.get("changed"), Mapping):
            return False
        before = self.applied.get(event["znode"], {})
        after = self.applied[event["znode"]] = _merged(before, changed)
        if not after:
            del self.applied[event["znode"]]
        return after != before


def _merged(settings: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings after these changes. None removes a setting."""
    return {name: value for name, value in {**settings, **changes}.items() if value is not None}
