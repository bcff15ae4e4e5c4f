"""Computes a broker's samples for Prometheus from its own state. `common/series.py` has their meanings.

Kafka counterparts: BrokerTopicStats, and the gauges of ReplicaManager, Partition and ControllerMetadataMetrics.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from typing import Any

from brokerdemo.broker.core.controller.model import ControllerView, Multi
from brokerdemo.broker.core.replication.partition import Partition, Role
from brokerdemo.broker.znodes import NO_LEADER, PartitionState, ReplicaAssignment
from brokerdemo.common import series
from brokerdemo.common.series import Row
from brokerdemo.kafka.api.fetch import FetchResponse
from brokerdemo.kafka.api.produce import ProduceResponse
from brokerdemo.kafka.errors import ErrorCode

_USUAL_ERRORS = {
    ErrorCode.NONE,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.UNKNOWN_TOPIC_ID,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.KAFKA_STORAGE_ERROR,
}
# Kafka counts only the errors that it does not expect of a log, and none that arises after the append.
_USUAL_PRODUCE_ERRORS = _USUAL_ERRORS | {
    ErrorCode.MESSAGE_TOO_LARGE,
    ErrorCode.RECORD_LIST_TOO_LARGE,
    ErrorCode.CORRUPT_MESSAGE,
    ErrorCode.REQUEST_TIMED_OUT,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
}
_USUAL_FETCH_ERRORS = _USUAL_ERRORS | {
    ErrorCode.UNKNOWN_LEADER_EPOCH,
    ErrorCode.FENCED_LEADER_EPOCH,
    ErrorCode.REPLICA_NOT_AVAILABLE,
    ErrorCode.OFFSET_OUT_OF_RANGE,
}


class Counters:
    """What one broker process has done since it started. It exists only with `--metrics`.

    `topics` and `names` are the broker's current topics, and their names by id. Any other topic counts only toward the
    totals, so that a client cannot create series.
    """

    def __init__(self, topics: Container[str], names: Mapping[bytes, str]) -> None:
        self._topics, self._names = topics, names
        self._totals = Counter(dict.fromkeys(series.TRAFFIC.names, 0))
        self._by_topic = defaultdict[str, Counter[str]](Counter)
        self._isr = Counter(isrshrinks_total=0, isrexpands_total=0, failedisrupdates_total=0)
        self.unclean_elections = 0

    def add(self, topic: str = "", **amounts: int) -> None:
        """Increase some series of `series.TRAFFIC`: their totals, and those of a topic."""
        for name, amount in amounts.items():
            self._totals[name] += amount
            if amount and topic in self._topics:  # as in Kafka, a topic's series begins with its first count
                self._by_topic[topic][name] += amount

    def answered(self, request: Any, response: object) -> None:
        """Count the partitions of a Produce or Fetch response, and ignore any other. `request` is the body."""
        if isinstance(response, ProduceResponse):
            for topic in response.responses:
                answers = topic.partition_responses
                failed = sum(answer.error_code not in _USUAL_PRODUCE_ERRORS for answer in answers)
                self.add(topic.name, totalproducerequests_total=len(answers), failedproducerequests_total=failed)
        elif isinstance(response, FetchResponse):
            for fetched in response.responses:
                name, partitions = self._names.get(fetched.topic_id, fetched.topic), fetched.partitions
                failed = sum(data.error_code not in _USUAL_FETCH_ERRORS for data in partitions)
                self.add(name, totalfetchrequests_total=len(partitions), failedfetchrequests_total=failed)
                size_bytes = sum(len(data.records or b"") for data in partitions)
                if request.replica.replica_id >= 0:
                    self.add(replicationbytesout_total=size_bytes)
                else:
                    self.add(name, bytesout_total=size_bytes)

    def isr_write_ended(self, before: Iterable[int], after: Iterable[int], *, is_written: bool) -> None:
        """Count a write of a partition's state by this broker, if it was to change the ISR."""
        removed, added = set(before) - set(after), set(after) - set(before)
        if is_written:
            self._isr.update(isrshrinks_total=bool(removed), isrexpands_total=len(added))
        else:
            self._isr.update(failedisrupdates_total=bool(removed or added))

    def forget(self, topics: Iterable[str]) -> None:
        """Remove the series of deleted topics."""
        for topic in topics:
            self._by_topic.pop(topic, None)

    def rows(self) -> list[Row]:
        return [
            series.TRAFFIC.row(**self._totals),
            *(series.TRAFFIC.row(topic, **counts) for topic, counts in self._by_topic.items()),
            series.REPLICA_MANAGER.row(**self._isr),
            series.ELECTIONS.row(uncleanleaderelections_total=self.unclean_elections),
        ]


def unclean_elections(multi: Multi, view: ControllerView) -> int:
    """Count a planned multi's unclean elections. Kafka 4 counts a last leader that was killed, even if it is intact."""
    unclean = {(fact["topic"], fact["partition"]) for fact in multi.facts if fact["event"] == "unclean_election"}
    clean_since = view.clean_since if view.has_eligible_leaders else {}
    for written in (fact for fact in multi.facts if fact["event"] == "assignment_written"):
        for topic, number, leader, _epoch in written["changes"]:
            before = view.topics[topic].states.get(number) if topic in view.topics else None
            if before is not None and clean_since.get(leader, -1) > before[0].last_in_sync_epoch(leader):
                unclean.add((topic, number))
    return len(unclean)


def replica_rows(partitions: Iterable[tuple[tuple[str, int], Partition]]) -> Iterator[Row]:
    """Yield a row for each replica of a broker, given with its topic and partition, and then their totals."""
    sums = "underreplicatedpartitions", "underminisrpartitioncount", "atminisrpartitioncount"
    totals = Counter(dict.fromkeys(("partitioncount", "leadercount", "reassigningpartitions", *sums), 0))
    for where, partition in partitions:
        leads, minimum = partition.role is Role.LEADER, partition.min_insync_replicas
        # A replica that a reassignment adds does not count toward the replication factor.
        factor, in_sync = (len(partition.assignment.original), len(partition.isr)) if leads else (0, 0)
        flags = {"underreplicated": in_sync < factor}
        flags |= {"underminisr": leads and in_sync < minimum, "atminisr": leads and in_sync == minimum}
        totals.update(name for name, is_set in zip(sums, flags.values(), strict=True) if is_set)
        totals.update(partitioncount=1, leadercount=leads, reassigningpartitions=leads and partition.assignment.moving)
        yield series.PARTITION.row(*where, replicascount=factor, insyncreplicascount=in_sync, **flags)
    yield series.REPLICA_MANAGER.row(**totals)


def leadership_row(partitions: Collection[tuple[ReplicaAssignment, PartitionState | None]]) -> Row:
    """Return the controller's counts of partitions. One that awaits its first election is not offline."""
    leaders = [(state.leader, assignment.replicas[0]) for assignment, state in partitions if state is not None]
    return series.CONTROLLER.row(
        globalpartitioncount=len(partitions),
        offlinepartitionscount=sum(leader == NO_LEADER for leader, _ in leaders),
        preferredreplicaimbalancecount=sum(leader != preferred for leader, preferred in leaders),
    )
