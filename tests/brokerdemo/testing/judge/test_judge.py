"""Tests the verdicts and advice of the judge on simulated request logs, without a broker."""

import re
from unittest.mock import Mock

import pytest

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.kafka import record_batch
from brokerdemo.testing.judge import matching
from brokerdemo.testing.judge.advice import portability_warnings
from brokerdemo.testing.judge.expectations import Service, WrongExpectationError
from brokerdemo.testing.judge.reads import OffsetRanges
from brokerdemo.testing.judge.verdict import Verdict
from tests.brokerdemo.testing.judge.clients import (
    MESSAGE_TOO_LARGE,
    NOT_ENOUGH_REPLICAS,
    NOT_LEADER,
    TRANSACTION,
    Clients,
)
from tests.brokerdemo.testing.judge.examples import invoices, offsets


@pytest.fixture
def clients():
    return Clients()


@pytest.fixture
def billing(clients):
    """A service that has fetched the orders 100 to 109, and is expected to write their invoices."""
    clients.expect()
    clients.feed(*range(100, 110))
    clients.join()
    clients.read(0, 10)
    return clients


# --- writes


@pytest.mark.parametrize(("acks", "settings"), [(1, ["acks=all"]), (0, ["acks=all"]), (-1, [])])
def test_a_lost_record_is_reported_once(clients, acks, settings):
    clients.write("invoices", "a", acks=acks, stored=False)
    clients.write("invoices", "b")
    assert [record.key for record in clients.findings().gone] == [b"k"]
    assert clients.settings == settings
    assert clients.findings().gone == []


def test_a_reused_sequence_number_is_blamed_on_the_client(clients):
    clients.write("invoices", "aborted", header=TRANSACTION)
    clients.write("invoices", "committed", header=TRANSACTION, stored=False)
    assert len(clients.findings().gone) == 1
    assert "bug of the client" in clients.advice


@pytest.mark.parametrize("is_first_stored", [True, False])
def test_an_idempotent_retry_with_new_timestamps_is_the_same_batch(clients, is_first_stored):
    idempotent = {**TRANSACTION, "is_transactional": False}
    clients.write("invoices", "a", header=idempotent, error=None, stored=is_first_stored)
    stored, clients.segments["invoices"] = clients.segments["invoices"], []
    clients.write("invoices", "a", header=idempotent, connection="b")
    clients.segments["invoices"] = stored or clients.segments["invoices"]
    assert clients.findings().lost_records == 0


def test_a_batch_that_the_broker_rewrote_or_compacted_is_not_lost(clients):
    for value in "abc":
        clients.write("invoices", value)
    first, _compacted, third = clients.segments["invoices"]
    clients.segments["invoices"] = [record_batch.with_append_time(*next(record_batch.batches(first)), 99), third]
    assert clients.findings().gone == []


@pytest.mark.parametrize(
    ("errors", "setting"),
    [
        ([NOT_ENOUGH_REPLICAS], "retries"),
        ([NOT_ENOUGH_REPLICAS] * 3, "retries"),
        ([None], ""),
        ([None, None], "delivery.timeout.ms"),
        ([MESSAGE_TOO_LARGE], ""),
    ],
)
def test_a_record_that_was_given_up(clients, errors, setting):
    for error in errors:
        clients.write("invoices", "a", made_ms=1, error=error)
    assert clients.findings().lost_records == 1
    assert clients.settings == [setting]


@pytest.mark.parametrize(("attempts", "setting"), [([3, 3, 3], "retries"), ([3, 2, 1], "delivery.timeout.ms")])
def test_a_limit_on_retries_is_told_from_a_timeout_by_the_attempts_of_each_record(clients, attempts, setting):
    for value, count in enumerate(attempts):
        for _ in range(count):
            clients.now_ms += 600
            clients.write("invoices", value, made_ms=1, error=NOT_ENOUGH_REPLICAS)
    clients.findings()
    assert clients.settings == [setting]


def test_a_write_without_acknowledgement_is_judged_however_young_it_is(clients):
    clients.write("invoices", "a", acks=0, stored=False)
    assert len(clients.judged().gone) == 1


def test_a_lost_response_without_a_retry_is_not_blamed_on_a_timeout(clients):
    clients.write("invoices", "a", error=None)
    clients.write("invoices", "b")
    assert clients.findings().lost_records == 1
    assert clients.settings == ["retries"]


def test_a_late_error_from_a_paused_broker_is_not_blamed_on_retries(clients):
    clients.now_ms += 9000
    clients.write("invoices", "a", made_ms=1, error=NOT_LEADER)
    assert clients.findings().lost_records == 1
    assert clients.settings == [""]


def test_a_record_that_was_given_up_in_several_batches_counts_once(clients):
    for values in ("a", "ab", "abc"):
        clients.write("invoices", *values, made_ms=1, error=NOT_ENOUGH_REPLICAS)
    clients.write("invoices", "c", made_ms=1)
    assert clients.findings().lost_records == 2


def test_records_of_an_aborted_transaction_that_are_written_again_are_not_given_up(clients):
    clients.write("invoices", "a", "b", header=TRANSACTION, error=NOT_ENOUGH_REPLICAS)
    clients.end_transaction(commits=False)
    clients.write("invoices", "a", header=TRANSACTION)
    clients.end_transaction(commits=True)
    assert clients.findings().lost_records == 1


def test_a_write_in_flight_when_we_kill_the_program_is_not_given_up(clients):
    clients.write("invoices", "a", error=None)
    clients.history.killed(clients.now_ns)
    assert clients.findings().lost_records == 0


def test_equal_records_are_several_unless_one_is_a_retry(clients):
    for _ in range(3):
        clients.write("invoices", "a", made_ms=7)
    findings = clients.findings()
    assert clients.activity.acked == 3
    assert findings.stored_twice == 0
    clients.write("invoices", "b", made_ms=8, error=None, stored=True)
    clients.write("invoices", "b", made_ms=8)
    assert clients.findings().stored_twice == 1
    assert clients.settings == ["enable.idempotence=true"]


# --- inputs and their outputs


def test_a_healthy_service_has_no_findings(billing):
    billing.write("invoices", *invoices(range(8)))
    billing.commit(8)
    findings = billing.findings()
    assert findings.lost_records == 0
    assert findings.lines() == []
    assert billing.advice == ""


def test_judging_again_parses_only_the_new_records(billing, monkeypatch):
    billing.feed(*range(110, 400))
    billing.read(10, 300)
    billing.write("invoices", *invoices(range(300)))
    billing.commit(300)
    billing.findings()
    billing.feed(400)
    billing.read(300, 301)
    billing.write("invoices", *invoices([300]))
    billing.commit(301)
    monkeypatch.setattr(record_batch, "records", Mock(wraps=record_batch.records))
    monkeypatch.setattr(matching, "texts_of", Mock(wraps=matching.texts_of))
    assert billing.judged().comparisons[0].safe == 301
    assert record_batch.records.call_count == 2
    assert matching.texts_of.call_count == 2


def test_a_log_that_was_truncated_since_the_last_verdict_is_parsed_again(clients):
    clients.write("invoices", "a", acks=1)
    assert clients.findings().gone == []
    clients.segments["invoices"].clear()
    clients.write("invoices", "b")
    assert offsets(clients.findings().gone) == [0]
    assert clients.settings == ["acks=all"]


def test_a_counter_that_agreed_with_the_identifier_until_a_restart_fails_nobody(clients):
    clients.expect()
    clients.feed(*range(1000, 1400))
    clients.join()
    clients.read(0, 400)
    for begin, end in ((0, 300), (300, 400)):
        clients.write("invoices", *(f"{1000 + n - begin} for {1000 + n}" for n in range(begin, end)))
        clients.commit(end)
        assert clients.findings().gone == []


def test_gone_and_at_risk_are_told_apart_and_named(billing):
    billing.write("invoices", *invoices([0, 1, 1, 1]))
    billing.commit(5)
    billing.write("invoices", *invoices([2, 4]))
    findings = billing.findings()
    assert offsets(findings.gone) == [3]
    assert offsets(findings.at_risk) == [2, 4]
    assert findings.lines()[0] == "1 record was committed with no output in invoices: orders/0 offset 3 key 'k'"
    assert "orders/0 offset 2 key 'k' was committed 2 ms before its output was sent" in billing.advice
    assert billing.findings().lost_records == 0, "each is reported once"


def test_a_lost_output_and_its_input_count_once(billing):
    billing.write("invoices", *invoices(range(10)), acks=1, stored=False)
    billing.commit(10)
    assert billing.findings().lost_records == 10
    assert billing.settings == ["acks=all"]


def test_outputs_without_acknowledgements_are_not_taken_for_a_swapped_expectation(billing):
    billing.write("invoices", *invoices(range(10)), acks=0)
    billing.commit(10)
    assert billing.findings().lost_records == 0


def test_a_missing_output_that_is_only_counted_does_not_make_the_later_ones_early(billing):
    billing.commit(1)
    for offset in range(2, 11):
        billing.write("invoices", "paid")
        billing.commit(min(offset, 9))
    findings = billing.findings()
    assert findings.lost_records == 1
    assert billing.advice == ""
    assert "missing or late" in findings.lines()[0]


def test_missing_outputs_without_a_visible_cause_get_no_advice(billing):
    billing.write("invoices", *invoices([0, 2]))
    billing.commit(3)
    assert billing.findings().lost_records == 1
    assert billing.advice == ""


@pytest.mark.parametrize(("step", "cause"), [("join", "in a rebalance"), ("leave", "shut down")])
def test_the_occasion_of_an_early_commit_is_named(billing, step, cause):
    billing.write("invoices", *invoices(range(5)))
    billing.commit(10)
    billing.step(step)
    assert billing.findings().lost_records == 5
    assert cause in billing.advice


def test_auto_commit_is_recognised_by_its_interval(billing):
    for offset in (1, 2, 3):
        billing.commit(offset)
        billing.write("invoices", *invoices([offset - 1]))
        billing.now_ms += 5000
    assert billing.findings().lost_records == 3
    assert billing.settings == ["enable.auto.commit=false"]


def test_a_commit_counts_although_its_response_was_withheld(billing):
    billing.commit(1, withheld=True)
    assert offsets(billing.findings().gone) == [0]


def test_a_commit_that_no_broker_logged_counts_when_the_group_resumes_from_it(billing):
    billing.join(offset=2)
    assert offsets(billing.findings().gone) == [0, 1]


def test_a_withheld_response_acknowledges_nothing(billing):
    billing.write("invoices", *invoices([0]), withheld=True)
    billing.ask("Fetch", withheld=True, fetched=[{"topic": "orders", "partition": 0, "offset": 10, "next_offset": 11}])
    assert billing.history.waits.activity.acked == 0
    assert billing.history.waits.activity.read == 10


def test_a_delayed_end_of_a_transaction_does_not_end_the_next_one(billing):
    billing.end_transaction(commits=True, withheld=True, correlation_id=99)
    billing.commit(1, producer=[7, 0])
    billing.ask("EndTxn", producer=[7, 0], commits=True, correlation_id=99)
    assert billing.findings().gone == []


@pytest.mark.parametrize(("rejected", "gone"), [([1, 3], []), ([3], [1]), ([], [1, 3])])
def test_an_input_may_have_its_output_in_either_of_several_topics(billing, rejected, gone):
    billing.expect("invoices,rejected")
    billing.segments["rejected"] = []
    billing.write("invoices", *invoices([0, 2, 4]))
    for number in rejected:
        billing.write("rejected", f'{{"reason": "too large", "order": {100 + number}}}')
    billing.commit(5)
    assert offsets(billing.findings().gone) == gone


@pytest.mark.parametrize(("is_read_first", "verdict"), [(True, Verdict.PASSED), (False, Verdict.NOT_JUDGED)])
def test_a_copy_excuses_an_early_commit_only_if_the_output_can_come_from_it(billing, is_read_first, verdict):
    audit = {"topic": "audit", "partition": 0, "error": 0}
    billing.ask("OffsetFetch", positions=[{**audit, "group": "stats", "offset": 0}])
    billing.write("audit", *range(100, 110))
    billing.commit(10)
    steps = [
        lambda: billing.ask("Fetch", connection="stats", fetched=[{**audit, "offset": 0, "next_offset": 10}]),
        lambda: billing.write("invoices", *invoices(range(10))),
    ]
    for step in steps if is_read_first else reversed(steps):
        step()
    billing.ask("OffsetCommit", group="stats", member="m2", committed=[{**audit, "offset": 10}])
    assert billing.findings().evidence().verdict is verdict


def test_a_service_that_never_committed_has_lost_nothing(billing):
    billing.read(10, 10)
    assert billing.findings().lost_records == 0


def test_a_service_without_commits_is_judged_by_the_gaps_in_its_outputs(billing):
    billing.write("invoices", *invoices([0, 1, 3]))
    assert offsets(billing.findings().gone) == [2]


@pytest.mark.parametrize("has_expectation", [True, False])
def test_a_failed_write_whose_input_is_processed_again_is_no_loss(billing, has_expectation):
    if not has_expectation:
        billing.service = Service()
    billing.write("invoices", "invoice 100 at noon", error=NOT_ENOUGH_REPLICAS)
    billing.read(0, 10)
    billing.write("invoices", "invoice 100 at night")
    billing.commit(1)
    assert billing.findings().lost_records == 0


def test_offsets_in_a_transaction_count_when_it_commits(billing):
    for commits, numbers in ((False, range(10)), (True, [0, 1, 3])):
        billing.commit(max(numbers) + 1, producer=[7, 0])
        billing.write("invoices", *invoices(numbers), header=TRANSACTION)
        billing.end_transaction(commits=commits)
    findings = billing.findings()
    assert offsets(findings.gone) == [2]
    assert findings.at_risk == []


def test_an_output_is_not_safe_before_its_transaction_commits(billing):
    billing.write("invoices", *invoices([0]), header=TRANSACTION)
    billing.commit(1)
    billing.end_transaction(commits=True)
    assert offsets(billing.findings().at_risk) == [0]
    assert "send the offsets to the transaction" in billing.advice


@pytest.mark.parametrize(("billed", "gone"), [(range(8), []), ([0, 1, 2, 3, 4, 5, 7], [6])])
def test_another_group_neither_fails_nor_excuses_the_service(billing, billed, gone):
    billing.join("audit")
    billing.read(0, 10, "audit")
    billing.commit(10, "audit")
    billing.write("invoices", *invoices(billed))
    billing.commit(8)
    billing.step("heartbeat", "audit")
    findings = billing.findings()
    assert offsets(findings.gone) == gone
    assert findings.at_risk == []
    assert billing.activity.read_twice == 0
    assert re.match("invoices was matched .* the group billing, and not audit", str(findings.comparisons[0]))


@pytest.mark.parametrize("before", [1, 4])
@pytest.mark.parametrize(("start", "settings"), [(7, ["group.id"]), (0, [])])
def test_a_service_that_restarts_in_a_new_group_loses_what_it_skips(billing, before, start, settings):
    billing.write("invoices", *invoices(range(before)))
    billing.commit(before)
    billing.now_ms += 1
    billing.join("random")
    billing.read(start, 10, "restarted")
    billing.write("invoices", *invoices([7, 8]))
    billing.commit(start and 9, "random")
    assert offsets(billing.findings().gone) == list(range(before, start))
    assert billing.settings == settings


def test_a_reader_that_comes_after_the_outputs_is_not_the_service(billing):
    billing.commit(10)
    billing.write("invoices", *invoices(range(10)))
    billing.step("leave")
    billing.join("audit")
    billing.read(0, 10, "audit")
    billing.commit(10, "audit")
    assert len(billing.findings().at_risk) == 10


@pytest.mark.parametrize(
    ("expectation", "error"),
    [
        ({"inputs": "order"}, "there is no topic 'order'"),
        ({"outputs": "orders", "inputs": "invoices"}, r"nobody read a record of invoices \(read: orders\)"),
        ({"group": "biling"}, r"no group 'biling' read orders \(groups: billing\)"),
        ({"id_field": "id"}, "no JSON field 'id'"),
    ],
)
def test_a_wrong_expectation_is_rejected(billing, expectation, error):
    billing.write("invoices", *invoices([0]))
    billing.expect(**expectation)
    with pytest.raises(WrongExpectationError, match=error):
        billing.findings()


def test_a_swapped_expectation_is_rejected_although_both_topics_are_read(billing):
    billing.write("invoices", *invoices([0, 1]))
    billing.history.reads.topics.add("invoices")
    billing.expect("orders", "invoices")
    with pytest.raises(WrongExpectationError, match="the wrong way round: the records of orders were written before"):
        billing.findings()


# --- reads


@pytest.mark.parametrize(("committed", "advice"), [(-1, "auto.offset.reset=earliest"), (2, "do not seek to the end")])
def test_skipped_records(clients, committed, advice):
    clients.feed(*range(6))
    clients.join(offset=min(committed, 0))
    clients.read(0, 2)
    clients.join(offset=committed)
    clients.ask("ListOffsets", latest=[["orders", 0]])
    clients.read(5, 6, "restarted")
    assert offsets(clients.findings().gone) == [2, 3, 4]
    assert advice in clients.advice


def test_each_group_has_its_own_start(clients):
    clients.feed(*range(6))
    for group, begin, end in (("billing", 0, 2), ("audit", 5, 6)):
        clients.join(group)
        clients.read(begin, end, group)
        clients.commit(end, group)
    assert clients.findings().gone == []


def test_markers_are_not_records_and_a_lost_response_is_not_read_twice(clients):
    clients.read(0, 3, markers=[2])
    clients.read(0, 3, markers=[2])
    assert clients.history.waits.activity.read_twice == 0
    clients.read(3, 3)
    clients.read(0, 3, markers=[2])
    assert clients.history.waits.activity.read == 6
    assert clients.history.waits.activity.read_twice == 2


def test_offset_ranges():
    ranges = OffsetRanges()
    for begin, end in [(5, 8), (0, 2), (8, 9), (12, 12)]:
        ranges.add(begin, end)
    assert list(ranges) == [(0, 2), (5, 9)]
    assert ranges.common(1, 6) == 2
    assert ranges.missing(0, 12) == [(2, 5), (9, 12)]


# --- resuming after a fault


@pytest.fixture
def producer(clients):
    """A producer that wrote every 100 ms until a fault began."""
    for value in "abc":
        clients.now_ms += 98
        clients.write("invoices", value)
    clients.history.begin(clients.now_ns)
    return clients


def test_one_more_record_is_not_a_resumed_producer(producer):
    since_ms = producer.now_ms
    producer.write("invoices", "d")
    producer.write("invoices", "e")
    producer.now_ms += 8000
    assert producer.unfinished(since_ms) == ["to write a record"]
    producer.history.waits.note_open([], producer.now_ns, runs=True)
    wait = producer.history.waits.activity.longest_wait
    assert wait.is_over is False
    assert wait.ms == 7900
    producer.write("invoices", "f")
    assert producer.unfinished(since_ms) == []


def test_a_consumer_has_resumed_when_it_commits_a_new_record_or_keeps_working(billing):
    billing.commit(1)
    billing.history.begin(billing.now_ns)
    since_ms = billing.now_ms
    billing.feed(110)
    billing.read(10, 11)  # librdkafka fetches while the application hangs
    billing.commit(2)
    assert billing.unfinished(since_ms) == ["to commit what it reads"]
    billing.now_ms += 3000
    billing.commit(3)
    assert billing.unfinished(since_ms) == [], "it is slower than its input"
    since_ms = billing.now_ms
    billing.feed(111)
    billing.commit(12)
    assert billing.unfinished(since_ms) == []


def test_one_write_is_enough_once_new_input_is_committed(billing):
    for number in range(3):
        billing.write("invoices", *invoices([number]))
    billing.commit(10)
    billing.history.begin(billing.now_ns)
    since_ms = billing.now_ms
    billing.feed(110)
    billing.read(10, 11)
    billing.commit(11)
    assert billing.unfinished(since_ms) == ["to write a record"]
    billing.write("invoices", *invoices([10]))
    assert billing.unfinished(since_ms) == []


def test_a_response_to_a_killed_program_is_no_progress(billing):
    billing.history.killed(killed_ns := billing.now_ns)
    billing.read(10, 11)
    assert not billing.history.progress.has_worked_since(killed_ns)


# --- waits


def test_idle_time_is_no_wait_and_a_new_topic_no_failover(clients):
    clients.fail_over()
    del clients.events[0]
    for made_ms in (None, None, 5, 5):
        clients.now_ms += 4000
        clients.write("invoices", "a", made_ms=made_ms)
    clients.feed(1)
    clients.now_ms += 4000
    clients.read(0, 1)
    clients.findings()
    assert clients.activity.longest_wait.ms < 10
    assert clients.advice == ""


def test_a_consumer_with_a_backlog_is_not_waiting_to_fetch(billing):
    billing.history.begin(billing.now_ns)
    billing.feed(110)
    for offset in range(1, 9):
        billing.now_ms += 400
        billing.commit(offset)
    billing.history.waits.note_open([], billing.now_ns, runs=True)
    billing.read(10, 11)
    assert billing.history.waits.activity.longest_wait.ms < 10


@pytest.mark.parametrize(("lag_ms", "settings"), [(4000, ["auto.commit.interval.ms"]), (30_000, [])])
def test_the_commit_interval_is_not_blamed_for_a_backlog_that_is_fetched_again(clients, lag_ms, settings):
    clients.join()
    for _ in range(2):
        clients.now_ms += 5000
        clients.commit(0)
    clients.feed(0)
    clients.now_ms += lag_ms
    clients.feed(1)
    for begin in (0, 2, 0):
        clients.read(begin, 2)
    clients.findings()
    assert clients.settings == settings


def test_offsets_locked_by_a_killed_instance_point_to_the_transaction_timeout(billing):
    billing.ask("InitProducerId", transactional_id="first", transaction_timeout_ms=60_000)
    assert billing.history.takeover_ns == 60_000 * NS_PER_MS
    billing.feed(110)
    billing.join(member="m2", took_ms=6000)
    billing.ask("OffsetFetch", locked_groups=["billing"])
    billing.ask("OffsetFetch", locked_groups=["billing"], took_ms=54_000)
    billing.read(10, 11)
    billing.findings()
    assert billing.settings == ["transaction.timeout.ms"]


def late_write(producer, after_ms, *requests):
    made_ms = producer.now_ms
    producer.now_ms += after_ms
    for api in requests:
        producer.ask(api, broker=2)
    producer.write("invoices", "late", made_ms=made_ms, broker=2)
    producer.findings()
    return producer.settings


@pytest.mark.parametrize(
    ("kind", "software", "after_ms", "settings"),
    [
        ("pause", "", 5000, ["request.timeout.ms"]),
        ("cut", "librdkafka 2.16", 5000, ["socket.timeout.ms"]),
        ("kill", "librdkafka 2.16", 900, []),
        ("kill", "", 5000, []),
    ],
)
def test_a_late_failover(producer, kind, software, after_ms, settings):
    producer.software = software
    producer.fail_over(kind)
    assert late_write(producer, after_ms, "Metadata") == settings


def test_a_client_that_keeps_writing_to_the_old_leader(producer):
    producer.fail_over()
    made_ms = producer.now_ms
    producer.write("invoices", "late", made_ms=made_ms, error=NOT_LEADER)
    producer.now_ms += 4000
    producer.write("invoices", "late", made_ms=made_ms, broker=2)
    producer.findings()
    assert producer.settings == ["metadata.max.age.ms"]


@pytest.mark.parametrize(("took_ms", "settings"), [(6000, ["session.timeout.ms"]), (3000, [])])
def test_a_slow_rebalance_is_blamed_on_the_session_timeout_only_if_one_expired(billing, took_ms, settings):
    billing.feed(110)
    billing.join(member="m2", took_ms=took_ms)
    billing.read(10, 11)
    billing.findings()
    assert billing.settings == settings


def test_what_apache_kafka_would_reject(clients):
    clients.join()
    assert portability_warnings(clients.history) == []
    clients.join(session_timeout_ms=2000)
    clients.write("invoices", "a", made_ms=4_000_000)
    session, timestamps = portability_warnings(clients.history)
    assert str(session).startswith("session.timeout.ms: the group billing uses 2000")
    assert timestamps.setting == ""
