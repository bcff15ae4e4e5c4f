"""Records that retention deletes are lost unless they were read, and so are those of a topic that is created again."""

import pytest

from brokerdemo.common.topic_partition import TopicPartition
from tests.brokerdemo.testing.judge.clients import TRANSACTION, Clients

OFFSET_OUT_OF_RANGE = 1


@pytest.fixture
def clients():
    """Return a group that has read and committed the three orders that there are."""
    clients = Clients()
    clients.write("orders", 100, 101, 102, client_id="shop")
    clients.join()
    clients.read(0, 3)
    clients.commit(3)
    return clients


def reset(clients, position, *, to_end=False):
    fetched = {"topic": "orders", "partition": 0, "error": OFFSET_OUT_OF_RANGE, "offset": position}
    clients.ask("Fetch", connection="billing", fetched=[fetched])
    clients.ask("ListOffsets", latest=[("orders", 0)] * to_end)


def offsets(records):
    return [record.offset for record in records]


def test_records_that_expire_after_they_were_read_are_not_lost(clients):
    clients.expire()
    assert clients.findings().gone == []


def test_records_that_expire_unread_are_lost_and_reported_once(clients):
    clients.feed(103, 104)
    clients.expire()
    clients.feed(105)
    reset(clients, 3)
    clients.read(5, 6)
    clients.commit(6)
    assert clients.findings().lines() == [
        "2 records were deleted before the group billing had fetched them: orders/0 offset 3, orders/0 offset 4"
    ]
    assert clients.settings == ["retention.ms"]
    assert clients.findings().gone == []


@pytest.mark.parametrize(("has_left", "lost"), [(False, [3, 4]), (True, [])])
def test_a_group_that_has_not_fetched_again_has_lost_them_unless_it_has_ended(clients, has_left, lost):
    if has_left:
        clients.step("leave")
    clients.feed(103, 104)
    clients.expire()
    assert offsets(clients.findings().gone) == lost


def test_a_group_that_auto_offset_reset_has_sent_to_the_end_is_not_told_not_to_seek(clients):
    clients.join(offset=3)
    clients.feed(103)
    clients.expire()
    clients.feed(104)
    reset(clients, 3, to_end=True)
    clients.read(5, 5)
    assert offsets(clients.findings().gone) == [3, 4]
    assert clients.settings == ["retention.ms", "auto.offset.reset=earliest"]


def test_a_group_that_goes_to_the_end_without_asking_for_its_committed_offset_has_sought():
    clients = Clients()
    clients.feed(100, 101)
    clients.step("join")
    clients.read(0, 1)
    clients.commit(1)
    clients.ask("ListOffsets", latest=[("orders", 0)])
    clients.feed(102)
    clients.read(2, 3)
    clients.commit(3)
    assert offsets(clients.findings().gone) == [1]
    assert "do not seek to the end" in clients.advice


def test_an_expired_marker_or_aborted_record_is_not_lost(clients):
    clients.write("orders", 103, header=TRANSACTION)
    clients.end_transaction(commits=False)
    clients.write("orders", 104, client_id="shop")
    clients.expire()
    assert offsets(clients.findings().gone) == [4]


def test_each_range_of_skipped_records_is_lost(clients):
    clients.feed(103, 104, 105, 106)
    clients.read(4, 5)
    clients.read(6, 7)
    clients.commit(7)
    assert offsets(clients.findings().gone) == [3, 5]


@pytest.mark.parametrize(("expired", "lost"), [(1, []), (2, [1, 2])])
def test_one_expired_offset_from_before_the_history_may_have_been_a_marker(expired, lost):
    clients = Clients()
    clients.join()
    clients.read(0, 1)
    clients.commit(1)
    clients.log_starts["orders"] = 1 + expired
    clients.feed(110)
    reset(clients, 1)
    clients.read(1 + expired, 2 + expired)
    clients.commit(2 + expired)
    assert offsets(clients.findings().gone) == lost


@pytest.mark.parametrize(("is_written_in_history", "lost"), [(True, [0, 1]), (False, [])])
def test_a_first_fetch_out_of_range_loses_only_what_was_written_since_the_history_began(is_written_in_history, lost):
    clients = Clients()
    if is_written_in_history:
        clients.feed(100, 101)
        clients.expire()
    clients.log_starts["orders"] = 2
    clients.join()
    reset(clients, 0)
    clients.feed(102)
    clients.read(2, 3)
    clients.commit(3)
    assert offsets(clients.findings().gone) == lost


def create_again(clients, topic):
    clients.history.topic_deleted(topic, clients.now_ns)
    clients.segments[topic] = []


def test_only_the_unread_records_of_a_topic_that_is_created_again_are_lost(clients):
    clients.write("orders", 103, client_id="shop")
    create_again(clients, "orders")
    clients.write("orders", 200, client_id="shop")
    clients.join()
    clients.read(0, 1)
    clients.commit(1)
    findings = clients.findings()
    assert offsets(findings.gone) == [3]
    assert clients.activity.read_twice == 0


def test_inputs_whose_outputs_were_deleted_with_their_topic_are_not_lost(clients):
    clients.expect()
    create_again(clients, "invoices")
    clients.feed(103, 104)
    clients.read(3, 5)
    clients.write("invoices", 103)
    clients.commit(5)
    assert offsets(clients.findings().gone) == [4]


def test_the_readers_of_a_topic_that_is_created_again_begin_anew(clients):
    assert clients.history.reads.consumed_until(TopicPartition("orders", 0)) == 3
    create_again(clients, "orders")
    assert clients.history.reads.consumed_until(TopicPartition("orders", 0)) == 0
    clients.feed(200, 201)
    clients.join()
    clients.read(0, 1)
    assert clients.history.reads.consumed_until(TopicPartition("orders", 0)) == 1
    clients.commit(2)
    assert clients.history.reads.consumed_until(TopicPartition("orders", 0)) == 2
    assert offsets(clients.findings().gone) == [1]
