"""Advice is given only if the requests show its cause, and it quotes that evidence."""

import pytest

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.testing.judge.advice import advise, advise_on_symptoms, portability_warnings
from brokerdemo.testing.judge.findings import Findings
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reference import Reference
from brokerdemo.testing.judge.suggestion import Advice
from brokerdemo.testing.judge.waits import Wait
from tests.brokerdemo.testing.judge.clients import (
    MESSAGE_TOO_LARGE,
    NOT_ENOUGH_REPLICAS,
    NOT_LEADER,
    OUT_OF_ORDER,
    TRANSACTION,
    Clients,
)
from tests.brokerdemo.testing.judge.examples import invoices
from tests.tables import case, cases

IDEMPOTENT = TRANSACTION | {"is_transactional": False}


@pytest.fixture
def clients():
    clients = Clients()
    clients.now_ms = 100_000
    return clients


@pytest.fixture
def billing(clients):
    """A service that must write an invoice for each order, and has fetched ten orders."""
    clients.expect()
    clients.feed(*range(100, 110))
    clients.join()
    clients.read(0, 10)
    return clients


def advice(clients):
    """Run the judge, and return its advice as text. The settings alone are then in `clients.settings`."""
    clients.findings()
    return clients.advice


# --- abandoned writes


def abandon(clients, responses, *, pause_ms=0, header=None):
    """Send one record once for each response, after a pause each time. None stands for no response."""
    for error in responses:
        clients.now_ms += pause_ms
        clients.write("invoices", "a", made_ms=100_000, error=error, header=header)


def test_a_producer_that_never_retries_is_told_so(clients):
    abandon(clients, [NOT_LEADER])
    assert advice(clients) == "retries: 1 record was not retried after NOT_LEADER_OR_FOLLOWER"


def test_an_idempotent_producer_has_retries_so_a_single_attempt_points_to_the_timeout(clients):
    abandon(clients, [NOT_LEADER], header=IDEMPOTENT)
    assert advice(clients) == (
        "delivery.timeout.ms: 1 record was given up after 1 attempt, with NOT_LEADER_OR_FOLLOWER; "
        "a low value of retries has the same effect"
    )


def test_a_record_that_is_given_up_at_once_has_run_out_of_retries(clients):
    abandon(clients, [NOT_LEADER, NOT_LEADER])
    assert advice(clients) == "retries: 1 record was given up after 2 attempts, with NOT_LEADER_OR_FOLLOWER"


def test_attempts_without_a_response_point_to_the_timeout(clients):
    abandon(clients, [None, None])
    assert advice(clients) == "delivery.timeout.ms: 1 record was given up after 2 attempts, with no response in time"


def test_a_late_error_is_not_quoted_because_the_client_had_given_up_before(clients):
    abandon(clients, [NOT_LEADER], pause_ms=2000, header=IDEMPOTENT)
    assert advice(clients) == (
        "delivery.timeout.ms: 1 record was given up after 1 attempt, with no response in time; "
        "a low value of retries has the same effect"
    )


def test_a_library_with_one_setting_for_retries_and_timeout_gets_no_alternative(clients):
    clients.software = "sarama 1.6"
    abandon(clients, [NOT_LEADER, NOT_LEADER], pause_ms=600)
    assert advice(clients) == "Producer.Retry.Max: 1 record was given up after 2 attempts, with NOT_LEADER_OR_FOLLOWER"


def test_the_alternative_setting_is_translated_too(clients):
    clients.software = "kgo 1.6"
    abandon(clients, [NOT_LEADER, NOT_LEADER], pause_ms=600)
    assert advice(clients) == (
        "RecordDeliveryTimeout: 1 record was given up after 2 attempts, with NOT_LEADER_OR_FOLLOWER; "
        "a low value of RecordRetries has the same effect"
    )


def test_records_with_different_numbers_of_attempts_are_quoted_with_the_highest(clients):
    abandon(clients, [NOT_LEADER, NOT_LEADER])
    clients.write("invoices", "b", error=NOT_LEADER)
    assert "2 records were given up after at most 2 attempts," in advice(clients)


@pytest.mark.parametrize(
    ("attempts", "pause_ms", "setting", "is_hedged"),
    [
        pytest.param([2] * 5 + [1], 0, "retries", False, id="five of six are equal"),
        pytest.param([2] * 4 + [1], 0, "delivery.timeout.ms", False, id="only four of five are equal"),
        pytest.param([2] * 2, 600, "delivery.timeout.ms", True, id="2 slow records"),
        pytest.param([2] * 3, 600, "retries", True, id="3 slow records"),
        pytest.param([2] * 19, 600, "retries", True, id="19 slow records"),
        pytest.param([2] * 20, 600, "retries", False, id="20 slow records"),
    ],
)
def test_retries_are_blamed_if_enough_records_had_the_same_number_of_attempts(
    clients, attempts, pause_ms, setting, is_hedged
):
    for value, count in enumerate(attempts):
        for _ in range(count):
            clients.now_ms += pause_ms
            clients.write("invoices", value, made_ms=100_000, error=NOT_LEADER)
    text = advice(clients)
    assert text.startswith(f"{setting}: ")
    assert ("has the same effect" in text) is is_hedged


@pytest.mark.parametrize(
    ("errors", "expected"),
    [([], "retries: 1 record was not retried after a lost response"), ([NOT_LEADER], "delivery.timeout.ms: 1 record")],
)
def test_a_producer_that_has_retried_another_record_is_not_told_that_it_never_retries(clients, errors, expected):
    clients.write("invoices", "a", error=None)
    for error in (*errors, 0):
        clients.write("invoices", "b", made_ms=100_000, error=error)
    assert advice(clients).startswith(expected)


@pytest.mark.parametrize(("other", "setting"), [("app", "delivery.timeout.ms"), ("another client", "retries")])
def test_retries_are_not_blamed_if_the_producer_has_sent_another_batch_more_often(clients, other, setting):
    for error in (NOT_LEADER, NOT_LEADER, 0):
        clients.write("invoices", "a", made_ms=100_000, error=error, client_id=other)
    for error in (NOT_LEADER, NOT_LEADER):
        clients.write("invoices", "b", made_ms=100_000, error=error)
    assert advice(clients).startswith(f"{setting}: 1 record was given up after 2 attempts")


def test_only_the_records_with_an_error_are_said_to_be_rejected_with_it(clients):
    clients.write("invoices", "a", error=MESSAGE_TOO_LARGE)
    clients.write("invoices", "b", "c", error=NOT_ENOUGH_REPLICAS)
    clients.findings()
    assert clients.advice.startswith("1 record was rejected with MESSAGE_TOO_LARGE")


@pytest.mark.parametrize(
    ("queued_ms", "is_ambiguous"),
    [
        pytest.param([0, 1200], True, id="two batches"),
        pytest.param([0, 0, 0], True, id="three batches of one age"),
        pytest.param([0, 0, 550], True, id="three batches of about one age"),
        pytest.param([0, 0, 650], False, id="three batches, of which one is much older"),
    ],
)
def test_equal_attempts_prove_a_limit_on_retries_only_in_three_batches_of_different_ages(
    clients, queued_ms, is_ambiguous
):
    for batch, wait_ms in enumerate(queued_ms):
        made_ms = clients.now_ms
        clients.now_ms += wait_ms
        for _ in range(2):
            clients.now_ms += 600
            clients.write("invoices", *range(10 * batch, 10 * batch + 10), made_ms=made_ms, error=NOT_LEADER)
    assert ("same effect" in advice(clients)) is is_ambiguous


@pytest.mark.parametrize(
    ("next_header", "next_error", "expected"),
    [
        pytest.param({"producer_epoch": 1}, 0, "delivery.timeout.ms: 1 record was given up", id="a new epoch"),
        pytest.param({"producer_epoch": 1}, OUT_OF_ORDER, "2 records were rejected with OUT_OF", id="it fails too"),
        pytest.param({"base_sequence": 1}, 0, "1 record was rejected with OUT_OF", id="the same epoch"),
        pytest.param({"producer_id": 8, "producer_epoch": 1}, 0, "1 record was rejected", id="another producer"),
    ],
)
def test_a_gap_in_the_sequence_is_not_fatal_for_a_producer_that_bumps_its_epoch(
    clients, next_header, next_error, expected
):
    abandon(clients, [OUT_OF_ORDER], pause_ms=2000, header=IDEMPOTENT | {"base_sequence": 37})
    clients.write("invoices", "b", error=next_error, header=IDEMPOTENT | next_header)
    assert advice(clients).startswith(expected)


def test_another_fatal_error_stays_fatal_after_a_new_epoch(clients):
    abandon(clients, [MESSAGE_TOO_LARGE], header=IDEMPOTENT)
    clients.write("invoices", "b", header=IDEMPOTENT | {"producer_epoch": 1})
    assert advice(clients).startswith("1 record was rejected with MESSAGE_TOO_LARGE")


# --- lost writes


def test_a_write_without_acks_is_lost_because_nothing_was_awaited(clients):
    clients.write("invoices", "a", acks=0, stored=False)
    clients.findings()
    assert clients.advice.endswith("acks=0, which does not wait for an acknowledgement")


def test_a_reused_sequence_number_has_no_setting(clients):
    clients.write("invoices", "aborted", header=TRANSACTION)
    clients.write("invoices", "committed", header=TRANSACTION, stored=False)
    assert advice(clients).startswith("1 record was sent in a batch with the sequence number 0 of an earlier one")


@pytest.mark.parametrize(("other", "is_translated"), [("", True), ("sarama 1.6", True), ("kgo 1.6", False)])
def test_a_setting_is_translated_only_if_the_program_has_one_known_library(clients, other, is_translated):
    clients.ask("Metadata", client_id="other", software=other)
    clients.write("invoices", "a", acks=1, stored=False, software="sarama 1.6")
    assert ("(in sarama: Producer.RequiredAcks = WaitForAll)" in advice(clients)) is is_translated


# --- skipped input and wrong results


@pytest.mark.parametrize(
    ("offsets", "expected"),
    [
        ([0, -1], "auto.offset.reset=earliest: the group billing had no committed offset for orders/0, and asked"),
        ([0], "the group billing had a committed offset for orders/0, but asked"),
        ([-1], "auto.offset.reset=earliest: 5 records were never read, beginning with orders/0 offset 0 "),
    ],
)
def test_a_jump_to_the_end_of_the_log_is_explained_by_the_offset_that_the_group_had(clients, offsets, expected):
    clients.expect()
    clients.feed(*range(100, 106))
    for offset in offsets:
        clients.join(offset=offset)
    clients.ask("ListOffsets", latest=[["orders", 0]])
    clients.read(5, 6)
    clients.write("invoices", *invoices([5]))
    assert advice(clients).startswith(expected)


def advice_on_totals(clients, symptom, *, has_wrong_results=True, read_twice=0):
    """Return the advice for one symptom of a run in which a total differs from that of the clean runs."""
    orders = [TopicRecord("orders", 0, n, None, b"%d" % (100_001 + n)) for n in range(2)]
    clean = [TopicRecord("invoices", 0, n, None, b"%b paid %d" % (orders[n].value, 5 + 4 * n)) for n in range(2)]
    samples = [[record._replace(value=record.value + end) for record in clean] for end in (b" once", b" again")]
    clients.references = [Reference("invoices", orders, samples, None, has_check=False)]
    clients.write("invoices", "100001 paid 5", "100002 paid 4" if has_wrong_results else "100002 open 9", key=None)
    clients.activity.read_twice = read_twice
    findings = clients.judged()
    assert len(findings.wrong) == 1
    return advise_on_symptoms(findings, clients.history, [symptom])


@pytest.mark.parametrize(
    ("read_twice", "evidence"),
    [
        (0, "the values are wrong after a restart"),
        (2, "the values are wrong after a restart, at which 2 records were read again"),
    ],
)
def test_wrong_values_after_a_restart_are_blamed_on_the_state(clients, read_twice, evidence):
    clients.history.killed(clients.now_ns)
    expected = Advice("", f"{evidence}: store the state atomically with the offsets, and restore both")
    assert advice_on_totals(clients, "changed", read_twice=read_twice) == [expected]
    assert advice_on_totals(clients, "stuck", read_twice=read_twice) == []


@cases(
    case("no restart", is_killed=False, has_wrong_results=True),
    case("right results", is_killed=True, has_wrong_results=False),
)
@pytest.mark.parametrize("symptom", ["changed", "stuck"])
def test_the_state_is_not_blamed_without_a_restart_or_a_wrong_result(clients, is_killed, has_wrong_results, symptom):
    if is_killed:
        clients.history.killed(clients.now_ns)
    assert advice_on_totals(clients, symptom, has_wrong_results=has_wrong_results) == []


# --- early commits


def test_a_commit_that_overtook_a_write_in_flight_explains_a_loss_at_a_crash(billing):
    billing.write("invoices", "other", error=None)
    billing.now_ms += 1
    billing.commit(2)
    billing.history.killed(billing.now_ns)
    expected = "orders/0 offset 0 key 'k' was committed before its output was acknowledged: commit an offset only"
    assert advice(billing).startswith(expected)


@pytest.mark.parametrize(
    ("topic", "error", "is_killed_after_commit"),
    [
        pytest.param("invoices", None, False, id="the kill came earlier"),
        pytest.param("audit", None, True, id="the write is no output"),
        pytest.param("invoices", 0, True, id="the write was acknowledged"),
    ],
)
def test_no_commit_is_blamed_unless_a_crash_caught_an_output_in_flight(billing, topic, error, is_killed_after_commit):
    billing.write(topic, "other", error=error)
    billing.now_ms += 1
    billing.commit(2)
    billing.history.killed(billing.now_ns if is_killed_after_commit else 1)
    assert "was committed" not in advice(billing)


def test_an_output_without_an_acknowledgement_is_no_evidence_of_an_early_commit(billing):
    billing.commit(1)
    billing.write("invoices", *invoices([0]), acks=0)
    assert advice(billing) == ""


@pytest.mark.parametrize(
    ("commits", "start", "lost_later"), [([5], "the one early commit came as", 2), ([5, 6], "all 2 early commits", 1)]
)
def test_commits_at_a_shutdown_are_counted_unless_a_lost_write_explains_them(billing, commits, start, lost_later):
    for offset in commits:
        billing.commit(offset)
    billing.step("leave")
    assert advice(billing).startswith(start)

    billing.write("invoices", *invoices([6]), acks=1, stored=False)
    billing.commit(7)
    billing.step("leave")
    assert billing.findings().lost_records == lost_later
    assert billing.settings == ["acks=all"]


@pytest.mark.parametrize(
    ("between_ms", "after_ms", "is_blamed"), [(95, 0, True), (105, 0, False), (0, 490, True), (0, 510, False)]
)
def test_a_rebalance_is_blamed_only_if_it_directly_follows_each_early_commit(billing, between_ms, after_ms, is_blamed):
    billing.commit(5, took_ms=between_ms)
    billing.commit(6, took_ms=after_ms)
    billing.step("join")
    assert advice(billing).startswith("all 2 early commits came as a consumer gave up its partitions") is is_blamed


def test_offsets_belong_in_the_transaction_of_their_output(billing):
    billing.commit(1)
    billing.write("invoices", *invoices([0]), header=TRANSACTION)
    assert advice(billing).startswith("orders/0 offset 0 key 'k' was committed outside the transaction of its output")


# --- repeated input


@pytest.mark.parametrize(
    ("backlog_ms", "begins", "settings"),
    [(9000, [0, 2, 0], ["auto.commit.interval.ms"]), (11_000, [0, 2, 0], []), (0, [0, 0], [])],
)
def test_the_commit_interval_explains_neither_a_backlog_nor_a_lost_response(clients, backlog_ms, begins, settings):
    clients.step("join", "audit")
    clients.join()
    clients.commit(0, took_ms=5000)
    clients.commit(0)
    clients.feed(0)
    clients.now_ms += backlog_ms
    clients.feed(1)
    clients.now_ms += 20_000
    clients.feed(2, 3)
    for begin in begins:
        clients.read(begin, 2)
    clients.findings()
    assert clients.settings == settings


@pytest.mark.parametrize(
    ("pauses_ms", "settings"),
    [
        ([5000], ["auto.commit.interval.ms"]),
        ([5000, 100], ["auto.commit.interval.ms"]),
        ([5000, 100, 100], []),
        ([5500], []),
    ],
)
def test_repeated_reads_are_blamed_on_auto_commit_if_half_of_the_commits_have_its_interval(
    billing, pauses_ms, settings
):
    billing.join("audit")
    billing.read(0, 10, "audit")
    for pause_ms in (0, *pauses_ms):
        billing.now_ms += pause_ms
        billing.commit(0)
    billing.read(10, 10)
    billing.read(0, 10)
    assert ("10 records were read again" in advice(billing)) is bool(settings)
    assert billing.settings == settings


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [(9, ""), (11, "enable.auto.commit: 10 records were read again: billing committed nothing in 11 s")],
)
def test_a_group_that_never_commits_is_told_so_after_two_intervals(billing, seconds, expected):
    billing.read(10, 10)
    billing.read(0, 10)
    billing.step("heartbeat", took_ms=seconds * 1000)
    assert advice(billing) == expected


# --- waits


@pytest.mark.parametrize(("locked_ms", "is_blamed"), [(6000, True), (4000, False)])
def test_an_open_transaction_is_blamed_if_it_took_most_of_the_wait(billing, locked_ms, is_blamed):
    billing.feed(110)
    billing.ask("OffsetFetch", locked_groups=["billing"])
    for took_ms in (0, locked_ms):
        billing.ask("OffsetFetch", locked_groups=["audit", "billing"], took_ms=took_ms)
    billing.now_ms += 10_000 - locked_ms
    billing.read(10, 11)
    assert (f"the group billing got UNSTABLE_OFFSET_COMMIT for {locked_ms / 1000} s" in advice(billing)) is is_blamed


def test_an_open_transaction_after_the_wait_is_not_blamed(billing):
    billing.feed(110)
    billing.join(member="m2", took_ms=6000)
    billing.read(10, 11)
    billing.ask("OffsetFetch", locked_groups=["billing"])
    billing.ask("OffsetFetch", locked_groups=["billing"], took_ms=5000)
    assert advice(billing).startswith("session.timeout.ms")


@pytest.mark.parametrize(("client_id", "is_blamed"), [("app", False), ("lag-monitor", True)])
def test_an_open_transaction_blocks_a_consumer_only_until_it_gets_its_offsets(billing, client_id, is_blamed):
    position = {"group": "billing", "topic": "orders", "partition": 0, "offset": 10}
    billing.feed(110)
    billing.ask("OffsetFetch", locked_groups=["billing"])
    billing.ask("OffsetFetch", positions=[position], client_id=client_id)
    billing.now_ms += 6000
    billing.ask("OffsetFetch", locked_groups=["billing"])
    billing.read(10, 11)
    assert ("UNSTABLE_OFFSET_COMMIT" in advice(billing)) is is_blamed


def test_the_wait_for_a_dead_member_is_quoted(billing):
    billing.feed(110)
    billing.join(member="m2", took_ms=6000)
    billing.read(10, 11)
    assert "waited 6.0 s for a member that had ended without leaving it, until its session of 6 s" in advice(billing)


def failover(clients, kind, *events):
    """Let broker 1 fail under a producer, after the faults in `events`. Return the time of the write that must wait."""
    clients.write("invoices", "first")
    clients.events += [
        {"event": "fault_injected", "fault": "f0", "t_ns": clients.now_ns, **fields} for fields in events
    ]
    clients.fail_over(kind)
    return clients.now_ms


def arrives(clients, made_ms, after_ms):
    """Deliver the record that was made at `made_ms` to broker 2, `after_ms` later. Return the advice."""
    clients.now_ms = made_ms + after_ms
    clients.write("invoices", "late", made_ms=made_ms, broker=2)
    return advice(clients)


@pytest.mark.parametrize(
    ("fault", "healed_ms", "is_blamed"), [("f1", 500, False), ("f1", 2000, True), ("f0", 500, True)]
)
def test_a_request_timeout_is_blamed_only_while_the_broker_was_silent(clients, fault, healed_ms, is_blamed):
    made_ms = failover(clients, "pause")
    clients.events.append({"event": "fault_healed", "fault": fault, "t_ns": (made_ms + healed_ms) * NS_PER_MS})
    expected = "request.timeout.ms: invoices/0 had a new leader for 5.0 s before the program asked it: it waited for"
    assert arrives(clients, made_ms, 5000).startswith(expected) is is_blamed


@pytest.mark.parametrize(
    ("kind", "connects", "after_ms", "settings"),
    [
        ("kill", False, 5000, ["reconnect.backoff.max.ms"]),
        ("kill", True, 5000, []),
        ("kill", False, 900, []),
        ("pause", False, 5000, []),
        ("cut", False, 5000, []),
    ],
)
def test_the_backoff_is_blamed_if_the_new_leader_had_been_down_and_was_not_contacted(
    clients, kind, connects, after_ms, settings
):
    made_ms = failover(clients, "kill", {"broker": 2, "kind": kind})
    clients.now_ms += 1
    clients.ask("Metadata", broker=2 if connects else 3)
    arrives(clients, made_ms, after_ms)
    assert clients.settings == settings


@pytest.mark.parametrize(
    ("asks_ms", "end_ms", "settings"), [(2000, 4000, []), (3950, 4000, ["metadata.max.age.ms"]), (850, 900, [])]
)
def test_stale_metadata_is_blamed_only_if_the_client_did_not_ask_until_the_end(clients, asks_ms, end_ms, settings):
    made_ms = failover(clients, "kill")
    clients.write("invoices", "late", made_ms=made_ms, error=NOT_LEADER)
    clients.now_ms += asks_ms
    clients.ask("Metadata")
    arrives(clients, made_ms, end_ms)
    assert clients.settings == settings


@pytest.mark.parametrize(
    ("rejected_ms", "expected"),
    [(3900, ""), (3100, ""), (2900, "1 write was rejected, and it did not ask for metadata")],
)
def test_stale_metadata_is_blamed_only_for_the_time_after_the_first_rejection(clients, rejected_ms, expected):
    made_ms = failover(clients, "kill")
    clients.now_ms += rejected_ms
    clients.write("invoices", "late", made_ms=made_ms, error=NOT_LEADER)
    clients.now_ms = made_ms + 3990
    clients.ask("Metadata")
    arrives(clients, made_ms, 4000)
    assert clients.advice.rpartition(": ")[2] == expected


@pytest.mark.parametrize(
    ("event", "change"),
    [
        pytest.param(0, {"broker": 3}, id="another broker has failed"),
        pytest.param(1, {"topic": "audit"}, id="the election is for another topic"),
        pytest.param(1, {"t_ns": 100_002_500_000}, id="the election came before the fault"),
    ],
)
def test_a_wait_is_explained_only_by_a_fault_of_the_broker_in_use_and_a_later_election(clients, event, change):
    made_ms = failover(clients, "pause")
    clients.events[event] |= change
    assert arrives(clients, made_ms, 5000) == ""


@pytest.mark.parametrize(("kind", "settings"), [("pause", ["request.timeout.ms"]), ("kill", [])])
def test_a_consumer_that_is_late_after_a_failover_is_advised_only_if_its_broker_was_silent(clients, kind, settings):
    clients.read(0, 0)
    clients.fail_over(kind)
    clients.events[-1]["topic"] = "orders"
    clients.feed(100)
    clients.now_ms += 5000
    clients.ask("Fetch", broker=2, fetched=[{"topic": "orders", "partition": 0, "offset": 0, "next_offset": 1}])
    clients.findings()
    assert clients.settings == settings


@pytest.mark.parametrize(("waited_ms", "settings"), [(5000, ["reconnect.backoff.max.ms"]), (600, [])])
def test_a_record_that_never_reached_the_new_leader_is_explained_too(clients, waited_ms, settings):
    clients.software = "librdkafka 2.16"
    begin_ns = failover(clients, "kill", {"broker": 2, "kind": "kill"}) * NS_PER_MS
    wait = Wait("write", TopicPartition("invoices", 0), begin_ns, begin_ns + waited_ms * NS_PER_MS, False, "app")
    clients.activity.longest_wait = wait
    advice = advise(Findings(), clients.history, clients.events)
    assert [item.setting for item in advice] == settings


@pytest.mark.parametrize(
    ("symptoms", "settings"),
    [(["twice"], ["enable.idempotence=true"]), (["lost", "changed", "twice"], ["acks=all", "enable.idempotence=true"])],
)
def test_each_symptom_of_a_failed_run_gets_its_advice(clients, symptoms, settings):
    clients.write("audit", "a", acks=1, stored=False)
    for error in (None, 0):
        clients.write("invoices", "a", made_ms=1, error=error, stored=True)
    assert [item.setting for item in advise_on_symptoms(clients.findings(), clients.history, symptoms)] == settings


# --- what Apache Kafka would reject


@pytest.mark.parametrize(("timeout_ms", "warnings"), [(1, 1), (5999, 1), (6000, 0)])
def test_a_session_timeout_must_be_six_seconds_at_least(clients, timeout_ms, warnings):
    clients.join(session_timeout_ms=timeout_ms)
    assert len(portability_warnings(clients.history)) == warnings


def test_a_repeated_nonce_and_a_misspelled_value_are_named(clients):
    clients.ask("SaslAuthenticate", repeats_nonce=True)
    clients.ask("CreateTopics", misspelled=[("compression.type", "GZIP", "gzip")])
    assert list(map(str, portability_warnings(clients.history))) == [
        "the client app repeats its nonce in SCRAM, which Apache Kafka 4 rejects; use librdkafka 2.6.1 or later",
        "compression.type: Apache Kafka rejects the value GZIP; write gzip",
    ]


@pytest.mark.parametrize(("ahead_ms", "warnings"), [(3_600_000, 0), (3_600_001, 1)])
def test_timestamps_may_be_an_hour_ahead_of_the_wall_clock(clients, ahead_ms, warnings):
    clients.history.wall_clock_ns = 10**15
    clients.write("invoices", "a", made_ms=10**9 + clients.now_ms + 1 + ahead_ms, error=NOT_ENOUGH_REPLICAS)
    assert [warning.why[:20] for warning in portability_warnings(clients.history)] == [
        "records for invoices"
    ] * warnings
