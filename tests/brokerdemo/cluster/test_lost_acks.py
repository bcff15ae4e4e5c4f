"""Which acknowledged records are reported as lost, given the brokers' tables and the events of partition t/0."""

import os

import pytest

from brokerdemo.broker import ack_table
from brokerdemo.broker.ack_table import AckTables, AckTableWriter, commits_of
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.lost_acks import LostAcks
from brokerdemo.common.topic_partition import TopicPartition
from tests.brokerdemo.observe.recorded import Log
from tests.work import calls_in

ALL = -1
WHERE = {"topic": "t", "partition": 0}


class Cluster:
    """Broker 1 leads t/0 in leader epoch 0."""

    def __init__(self, inherited=0):
        self.log, self.tables = EventLog(), AckTables()
        self.writers = {broker: AckTableWriter(*self.tables.fds_of(broker)) for broker in (1, 2, 3)}
        self.lost_acks = LostAcks(self.log, self.tables.by_broker)
        self.log.listeners.append(self.lost_acks.listen)
        for event in Log().events:
            self.log.append(event | {"log_end_offset": inherited} if event["event"] == "leader_started" else event)

    def ack(self, broker, epoch, first, end, acks=1):
        self.writers[broker].note(("t", 0), epoch, range(first, end), acks)

    def commit(self, broker, epoch, first):
        self.writers[broker].note(commits_of(("t", 0)), epoch, range(first, first + 1), ALL)

    def lead(self, broker, epoch, end, **fields):
        started = {"event": "leader_started", "broker": broker, "leader_epoch": epoch, "log_end_offset": end}
        self.log.emit(started | WHERE | fields)

    def truncate(self, broker, epoch, first, end):
        self.log.emit({"event": "follower_started", "broker": broker, "leader_epoch": epoch, **WHERE})
        self.log.emit({"event": "log_truncated", "broker": broker, "from_offset": first, "to_offset": end, **WHERE})

    def lost(self):
        return [
            (loss["first"], loss["last"], loss["is_exact"], *loss["acks"])
            for _, loss in self.log.model.state.losses.latest
        ]


@pytest.fixture
def start():
    clusters = []
    yield lambda **options: clusters.append(Cluster(**options)) or clusters[-1]
    for table in (table for cluster in clusters for table in cluster.tables.by_broker.values()):
        os.close(table.fd)


def test_records_that_a_new_leader_lacks_are_lost_at_once_and_reported_once(start):
    cluster = start()
    cluster.ack(1, 0, 0, 100)
    cluster.lead(2, 1, 90)
    assert cluster.lost() == [(90, 99, True, "1")]
    cluster.truncate(1, 1, 90, 100)
    cluster.lead(3, 2, 95)
    assert cluster.lost() == [(90, 99, True, "1")]


def test_a_committed_transaction_that_is_open_again_is_lost_and_reported_once(start):
    cluster = start()
    cluster.ack(1, 0, 0, 30, ALL)
    cluster.commit(1, 0, 0)
    cluster.commit(1, 0, 20)
    still_open, committed = (10, 19), (20, 29)
    cluster.lead(2, 1, 30, transactions=[still_open, committed])
    cluster.lead(3, 2, 30, transactions=[still_open, committed])
    assert cluster.lost() == [(20, 29, False, "all")]


def test_a_commit_is_not_that_of_a_later_transaction_at_the_same_offset(start):
    cluster = start()
    cluster.commit(1, 0, 20)
    cluster.lead(2, 1, 20)
    cluster.lead(3, 2, 25, transactions=[(20, 24)])
    assert cluster.lost() == []


def test_the_truncation_of_unacknowledged_records_is_no_loss(start):
    cluster = start()
    cluster.ack(1, 0, 0, 90, ALL)
    cluster.lead(2, 1, 90)
    cluster.truncate(1, 1, 90, 100)
    assert cluster.lost() == []


def test_an_unclean_election_loses_the_records_of_every_leader_since(start):
    cluster = start()
    cluster.ack(1, 0, 0, 100)
    cluster.lead(2, 1, 90)
    cluster.ack(2, 1, 90, 120, ALL)
    cluster.lead(3, 2, 50)
    assert cluster.lost()[1:] == [(50, 89, True, "1"), (90, 119, True, "all")]


def test_a_truncation_shows_a_loss_that_the_end_of_a_longer_log_hides(start):
    cluster = start()
    cluster.ack(1, 0, 0, 90, ALL)  # it has 10 more, which were not acknowledged
    cluster.lead(2, 1, 90)
    cluster.ack(2, 1, 90, 95, ALL)
    cluster.lead(1, 2, 100)
    cluster.truncate(2, 2, 90, 95)
    assert cluster.lost() == [(90, 94, True, "all")]


def test_a_stale_leader_keeps_losing_records(start):
    cluster = start()
    cluster.ack(1, 0, 0, 100)
    cluster.lead(2, 1, 90)
    cluster.ack(1, 0, 100, 130)
    cluster.lost_acks.check_stale_leaders()
    assert cluster.lost() == [(90, 99, True, "1"), (100, 129, True, "1")]


def test_offsets_that_were_not_acknowledged_are_not_lost(start):
    cluster = start()
    cluster.ack(1, 0, 0, 10)
    cluster.ack(1, 0, 12, 15)
    cluster.ack(1, 0, 10, 12, ALL)  # the previous write has overtaken it
    cluster.ack(1, 0, 10, 12, ALL)  # an idempotent retry
    cluster.ack(1, 0, 18, 20)
    cluster.lead(2, 1, 5)
    assert cluster.lost() == [(5, 9, True, "1"), (10, 11, True, "all"), (12, 14, True, "1"), (18, 19, True, "1")]


def test_a_loss_is_an_upper_bound_where_the_runs_are_overwritten(start, monkeypatch):
    cluster = start()
    monkeypatch.setattr(ack_table, "RUNS_MAX", 2)
    for first in (0, 10, 20, 30):
        cluster.ack(1, 0, first, first + 5)
    cluster.lead(2, 1, 3)
    assert cluster.lost() == [(3, 14, False, "1"), (20, 24, True, "1"), (30, 34, True, "1")]


def test_records_that_retention_has_deleted_are_not_lost(start):
    cluster = start()
    cluster.ack(1, 0, 0, 100)
    cluster.lost_acks.note_log_starts({"t/0": (0, 80)})
    cluster.lead(1, 1, 0)  # with an empty disk
    cluster.ack(1, 1, 0, 10)
    cluster.lead(1, 2, 0)
    assert cluster.lost() == [(80, 99, True, "1"), (0, 9, True, "1")]


def test_a_loss_in_a_compacted_topic_is_an_upper_bound(start):
    cluster = start()
    cluster.log.emit({"event": "config_applied", "znode": "/config/topics/t", "changed": {"cleanup.policy": "compact"}})
    cluster.ack(1, 0, 0, 100)
    cluster.lead(2, 1, 0)
    assert cluster.lost() == [(0, 99, False, "1")]


def test_a_loss_is_an_upper_bound_if_the_responses_may_not_have_arrived(start):
    cluster = start()
    fault = {"fault": "f1", "kind": "cut", "target": 1, "peers": ["clients"], "direction": "out"}
    cluster.log.emit({"event": "fault_injected", **fault})
    cluster.ack(1, 0, 0, 100)
    cluster.lead(2, 1, 90)
    assert cluster.lost() == [(90, 99, False, "1")]


def test_records_from_before_the_start_of_the_cluster_are_an_upper_bound(start):
    cluster = start(inherited=40)
    cluster.lead(2, 1, 30)
    assert cluster.lost() == [(30, 39, False)]


def test_the_last_copy_is_lost_without_an_election(start):
    cluster = start()
    cluster.ack(1, 0, 0, 7, ALL)
    given_up = {"partition": "t/0", "first": 0, "last": 8, "cause": "the lost disk"}
    cluster.log.emit({"event": "records_given_up", "records": [given_up]})
    assert cluster.lost() == [(0, 6, True, "all")]


def test_a_topic_that_is_created_again_has_lost_nothing(start):
    cluster = start()
    cluster.ack(1, 0, 0, 100)
    cluster.log.emit({"event": "topic_deleted", "topic": "t"})
    cluster.lead(1, 1, 0)
    cluster.lead(2, 2, 0)
    assert cluster.lost() == []


def test_a_restarted_broker_keeps_the_entries_of_its_last_process(start):
    cluster = start()
    cluster.ack(1, 0, 0, 100, ALL)
    cluster.writers[1] = AckTableWriter(*cluster.tables.fds_of(1))
    cluster.lead(1, 1, 100)
    cluster.ack(1, 1, 100, 110, ALL)
    cluster.lead(1, 2, 60)  # after a power cut
    assert cluster.lost() == [(60, 99, True, "all"), (100, 109, True, "all")]


def test_a_full_table_is_not_complete(start, monkeypatch):
    cluster = start()
    monkeypatch.setattr(ack_table, "ENTRIES_MAX", 2)
    cluster.ack(1, 0, 0, 1)
    assert cluster.tables.are_complete
    cluster.ack(1, 1, 1, 2)
    cluster.ack(1, 2, 2, 3)
    assert not cluster.tables.are_complete
    assert len(cluster.tables.by_broker[1]) == 2


def test_the_work_for_a_new_leader_grows_no_faster_than_the_number_of_earlier_ones(start):
    def calls_after(failovers):
        cluster = start()
        for epoch in range(1, failovers):
            cluster.lead(1 + epoch % 3, epoch, 10 * epoch)
            cluster.ack(1 + epoch % 3, epoch, 10 * epoch, 10 * epoch + 10)
        calls = calls_in(cluster.lead, 1, failovers, 10 * failovers - 1)
        assert cluster.lost() == [(10 * failovers - 1, 10 * failovers - 1, True, "1")]
        return calls

    assert calls_after(100) < 10 * calls_after(10)


@pytest.mark.parametrize(("successor_needs", "is_lost"), [(None, True), (0, False)], ids=["unmarked", "marked since"])
def test_a_cut_of_the_transaction_log_loses_what_its_last_coordinator_had_yet_to_mark(start, successor_needs, is_lost):
    cluster, log_key = start(), ("__transaction_state", 0)
    where = {"topic": log_key[0], "partition": 0}
    cluster.log.model.state.partitions[TopicPartition(*log_key)] = cluster.log.model.state.partitions["t", 0]
    cluster.lead(1, 0, 0, **where)
    cluster.writers[1].set_end(log_key, 0, 8)
    cluster.lead(2, 1, 8, **where)
    if successor_needs is not None:
        cluster.writers[2].set_end(log_key, 1, successor_needs)
    cluster.lead(3, 2, 7, **where)
    cluster.lead(1, 3, 7, **where)
    assert [loss["of"] for loss in cluster.log.model.state.losses.commits] == ["transaction"] * is_lost
