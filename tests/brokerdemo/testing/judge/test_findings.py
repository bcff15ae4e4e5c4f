"""What counts as lost, given up or stored twice, and how it is reported."""

import pytest

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.record_batch import Record
from brokerdemo.testing.judge.expectations import Expectation, Service, WrongExpectationError
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.records import Log
from brokerdemo.testing.judge.reference import Reference
from tests.brokerdemo.testing.judge.clients import NOT_ENOUGH_REPLICAS, TRANSACTION, Clients
from tests.brokerdemo.testing.judge.examples import invoices, offsets
from tests.tables import case, cases

IDEMPOTENT = TRANSACTION | {"is_transactional": False}
FAILS = {"error": NOT_ENOUGH_REPLICAS}


@pytest.fixture
def clients():
    return Clients()


@pytest.fixture
def billing(clients):
    """A service that has fetched the orders 100 to 109."""
    clients.feed(*range(100, 110))
    clients.join()
    clients.read(0, 10)
    return clients


# --- the report


def test_each_kind_of_loss_has_a_line_that_names_up_to_three_records(billing):
    billing.expect()
    billing.write("audit", *"abcd", acks=1, stored=False, key=None)
    billing.write("audit", *"efg", key=None, **FAILS)
    billing.write("invoices", *invoices([0]))
    billing.commit(2)
    billing.write("invoices", *invoices([1]))
    billing.feed(110)
    billing.read(11, 11)
    assert billing.findings().lines() == [
        "4 records were acknowledged and then lost: audit/0 offset 0, audit/0 offset 1, audit/0 offset 2, ...",
        "3 records were given up by the producer: audit/0",
        "1 record was passed by the group billing and never fetched: orders/0 offset 10 key 'k'",
        "1 record was committed before the copy in invoices was acknowledged: orders/0 offset 1 key 'k'",
    ]
    assert billing.findings().lines() == []


@pytest.mark.parametrize("how", [{"acks": 1, "stored": False}, FAILS])
def test_a_loss_is_found_after_an_earlier_one_has_been_reported(clients, how):
    for value in "ab":
        clients.write("invoices", value, **how)
        assert len(clients.findings().gone) == 1


def test_the_history_names_all_topics_in_use(billing):
    billing.write("audit", "a")
    assert billing.history.topics == {"orders", "audit"}


def test_nothing_is_judged_before_the_program_has_read_or_written(clients):
    clients.expect()
    assert clients.findings().comparisons == ()


def test_a_partition_without_a_log_is_left_out_and_the_others_are_judged(billing):
    for topic in ("deleted", "invoices"):
        billing.write(topic, "a", acks=1, stored=False)
        billing.write(topic, "b", **FAILS)
    billing.commit(10)
    findings = billing.judged(logs={("invoices", 0): Log(("invoices", 0), [])})
    assert [record.topic for record in findings.gone] == ["invoices"] * 2


@pytest.mark.parametrize("how", [{"acks": 0, "stored": False}, {"acks": 1, "stored": False}, {"error": None}])
def test_a_write_counts_from_the_moment_of_its_last_entry_in_the_request_log(clients, how):
    clients.write("invoices", "a", **how)
    gone = [clients.judged(clients.now_ns + late_ns).gone for late_ns in (-1, 0)]
    assert list(map(len, gone)) == [0, 1]


def test_a_commit_counts_from_its_arrival(billing):
    billing.expect()
    arrived_ns = billing.now_ns
    billing.commit(1)
    gone = [billing.judged(arrived_ns + late_ns).gone for late_ns in (-1, 0)]
    assert list(map(len, gone)) == [0, 1]


# --- retries


@pytest.mark.parametrize(
    ("batches", "given_up"),
    [
        ([("a", {"made_ms": 2}), ("aa", FAILS), ("a", {})], 1),
        ([("aaa", FAILS), ("a", FAILS), ("aaa", FAILS | {"header": IDEMPOTENT})], 3),
        ([("a", {}), ("ab", FAILS), ("abc", {})], 0),
        ([("a", {}), ("ab", FAILS)], 2),
        ([("a", FAILS), ("a", {"topic": "audit"})], 1),
        ([("a", FAILS), ("a", {"made_ms": 2})], 0),
        ([("a", {"made_ms": 2}), ("a", FAILS), ("a", {"made_ms": 3})], 1),
        ([("a", FAILS), ("a", {"made_ms": 2, "header": TRANSACTION})], 1),
        ([("a", {"error": None, "stored": True}), ("b", FAILS)], 1),
        ([("a", {}), ("ab", FAILS | {"header": IDEMPOTENT}), ("abc", {"header": IDEMPOTENT})], 1),
        (
            [
                ("a", {}),
                ("ab", FAILS | {"header": IDEMPOTENT}),
                ("abc", {"header": IDEMPOTENT | {"producer_epoch": 1}}),
            ],
            0,
        ),
    ],
)
def test_a_record_is_given_up_unless_a_later_batch_or_the_application_delivers_it(clients, batches, given_up):
    for values, how in batches:
        how = {"topic": "invoices", "made_ms": 1} | how
        clients.write(how.pop("topic"), *values, **how)
    assert sum(batch.records for batch in clients.findings().given_up) == given_up


def test_a_retry_in_another_batch_stores_its_records_twice_and_each_duplicate_is_reported_once(clients):
    clients.write("invoices", "by another client", client_id="prober")
    for made_ms in (1, 2, 3):
        clients.write("invoices", "a", "b", made_ms=made_ms, error=None, stored=True)
        clients.write("invoices", "c", made_ms=made_ms, error=None, stored=True)
        clients.write("invoices", "d", made_ms=made_ms)
        clients.write("invoices", "a", "b", "c", "e", made_ms=made_ms)
        findings = clients.findings()
        assert findings.stored_twice == 3
        assert findings.stored_twice_by_retries == 3


def test_every_identical_retry_that_is_stored_is_a_duplicate(clients):
    for error in (None, None, 0):
        clients.write("invoices", "a", made_ms=1, error=error, stored=True)
    assert clients.findings().stored_twice == 2
    assert len(clients.history.writes.batches) == 1


@pytest.mark.parametrize(
    ("second", "ends", "writes"),
    [("a", False, 1), ("b", False, 2), ("a", True, 2)],
)
def test_a_sequence_number_marks_a_retry_only_for_the_same_records_in_one_transaction(clients, second, ends, writes):
    clients.write("invoices", "a", header=TRANSACTION | {"producer_id": 7}, error=None)
    if ends:
        clients.end_transaction(commits=False)
    clients.write("invoices", second, header=TRANSACTION)
    assert len(clients.history.writes.batches) == writes


@pytest.mark.parametrize(("header", "topic", "reuses"), [({"producer_id": 0}, "invoices", True), ({}, "audit", False)])
def test_sequence_numbers_belong_to_one_partition_of_an_idempotent_producer(clients, header, topic, reuses):
    for headers in (IDEMPOTENT | header, None):
        clients.write("invoices", "a", header=headers)
        clients.write(topic, "b", header=headers)
    writes = clients.history.writes
    assert list(map(writes.reuses_sequence, writes.batches)) == [False, reuses, False, False]


@pytest.mark.parametrize(
    ("later", "after_ms", "is_unsettled"), [("b", 1900, True), ("b", 2100, False), ("", 9000, True), ("ab", 0, False)]
)
def test_a_client_may_retry_until_it_has_moved_on_for_two_seconds(clients, later, after_ms, is_unsettled):
    clients.write("invoices", "a", made_ms=1, **FAILS)
    clients.write("invoices" if later else "audit", *later or "x", made_ms=1)
    assert bool(clients.history.writes.unsettled(clients.now_ns + after_ms * NS_PER_MS)) is is_unsettled


def test_a_write_may_be_acknowledged_after_its_program_was_killed(clients):
    clients.write("invoices", "a", error=None)
    clients.history.killed(clients.now_ns)
    clients.ask("Produce", produced=[{"topic": "invoices", "partition": 0, "offset": 0}])
    assert len(clients.findings().lost) == 1


def test_a_pending_batch_is_not_given_up(clients):
    clients.write("invoices", "a", **FAILS)
    assert not clients.judged(in_flight=clients.history.writes.batches).gone


def test_each_partition_of_a_request_gets_its_own_response(clients):
    for topic in ("invoices", "audit", "payments"):
        clients.write(topic, "a", error=None, correlation_id=7)
    results = [{"topic": topic, "partition": 0, "offset": 0} for topic in ("invoices", "audit")]
    clients.ask("Produce", correlation_id=7, produced=results)
    clients.ask("Produce", correlation_id=8, produced=results)  # its request came before the history began
    assert [batch.partition[0] for batch in clients.history.writes.unsettled(clients.now_ns)] == ["payments"]


# --- logs


def test_a_batch_that_was_replaced_by_one_of_the_same_shape_is_lost(clients):
    clients.write("invoices", "a", made_ms=1, acks=1, stored=False)
    clients.write("invoices", "b", made_ms=1, acks=1)
    clients.write("invoices", "c", "d", made_ms=2, acks=1, stored=False)
    clients.write("invoices", "e", made_ms=3, acks=1)
    assert offsets(clients.findings().gone) == [0, 1, 2]


@pytest.mark.parametrize(("changes", "is_same"), [({"attributes": 0x40}, True), ({"record_count": 1}, False)])
def test_a_batch_with_a_delete_horizon_is_recognised_without_its_timestamp(clients, changes, is_same):
    clients.write("invoices", "a", "b")
    header = clients.read_logs()["invoices", 0].header_at(0)._replace(base_timestamp_ms=999, **changes)
    (batch,) = clients.history.writes.batches
    assert batch.is_stored_as(header) == is_same
    assert batch.is_stored_as(header._replace(last_offset_delta=5)) is False


@cases(
    case("open", end=None, visible=2, is_open=True),
    case("committed", end=True, visible=2, is_open=False),
    case("aborted", end=False, visible=0, is_open=False),
)
def test_a_log_hides_aborted_transactions_and_marks_open_ones(clients, end, visible, is_open):
    clients.write("invoices", "a", header=TRANSACTION)
    clients.write("invoices", "plain", header=IDEMPOTENT)
    clients.write("invoices", "b", header=TRANSACTION | {"base_sequence": 1})
    if end is not None:
        clients.end_transaction(commits=end)
    batches = clients.read_logs()["invoices", 0].data_batches
    values = [(batch.records[0].value, is_open) for batch, is_open in batches]
    assert values == ([(b"a", is_open), (b"plain", False), (b"b", is_open)] if visible else [(b"plain", False)])


def test_only_the_new_batches_of_a_growing_log_are_parsed():
    batches = [record_batch.build([Record(b"a", None, 1)], base_offset=offset) for offset in range(3)]
    first = Log(("invoices", 0), [b"".join(batches[:2])])
    second = Log(("invoices", 0), [b"".join(batches)], previous=first)
    assert second.records[1] is first.records[1]
    assert len(second.records) == 3


# --- abandoned writes of a service


@pytest.mark.parametrize(
    ("events", "is_lost"),
    [("", False), ("commit", True), ("reread commit", False), ("commit reread", True), ("fetch commit", True)],
)
def test_an_abandoned_write_is_harmless_if_its_input_is_read_again_before_a_commit(billing, events, is_lost):
    billing.commit(1)
    billing.write("invoices", "a", **FAILS)
    for event in events.split():
        billing.now_ms += 1
        billing.commit(5) if event == "commit" else billing.read(1 if event == "reread" else 10, 10)
    assert bool(billing.findings().gone) is is_lost


@pytest.mark.parametrize(("topic", "committed"), [("invoices", 10), ("orders", 1)])
def test_an_abandoned_write_is_lost_if_no_input_is_left_to_cause_it_again(billing, topic, committed):
    billing.commit(committed)
    billing.write(topic, "a", **FAILS)
    assert len(billing.findings().gone) == 1


@cases(
    case("aborted with its offsets", producer=[7, 0], commits=False, is_lost=False),
    case("committed", producer=[7, 0], commits=True, is_lost=True),
    case("the offsets of another producer", producer=[8, 0], commits=False, is_lost=True),
)
def test_a_write_is_harmless_if_it_was_aborted_together_with_its_offsets(billing, producer, commits, is_lost):
    billing.commit(1, producer=producer)
    billing.write("invoices", "a", header=TRANSACTION, **FAILS)
    billing.end_transaction(commits=commits)
    billing.commit(10)
    assert bool(billing.findings().gone) is is_lost


@pytest.mark.parametrize(
    ("topic", "written", "given_up"),
    [
        ("invoices", [0, 1], 0),
        ("invoices", [0, 0, 1], 0),
        ("invoices", [1], 1),
        ("invoices", [0, 0, 1, 1], 1),
        ("invoices", [0, 0, 0, 1], 0),
        ("audit", [0, 1], 1),
    ],
)
def test_an_expectation_shows_whether_an_abandoned_write_was_needed_if_it_is_the_only_output(
    billing, topic, written, given_up
):
    billing.expect()
    billing.write(topic, "a", **FAILS)
    billing.write("invoices", *invoices(written))
    billing.commit(2)
    assert len(billing.findings().given_up) == given_up


# --- expectations


def test_an_input_that_was_never_committed_is_left_out_once_a_retry_can_no_longer_come(billing):
    billing.expect()
    billing.write("invoices", *invoices([1, 3]))
    assert not billing.judged().gone
    assert billing.findings().lines() == ["1 record was left out with no output in invoices: orders/0 offset 2 key 'k'"]


@pytest.mark.parametrize("how", [{"header": TRANSACTION}, {"took_ms": 9}])
def test_an_output_is_not_safe_before_its_acknowledgement_or_in_an_open_transaction(billing, how):
    billing.expect()
    committed_ns = billing.now_ns + 15 * NS_PER_MS
    billing.write("invoices", *invoices([0]), **how)
    billing.commit(1, asked_ns=committed_ns)
    assert offsets(billing.findings().at_risk) == [0]


def test_the_earliest_copy_of_an_output_decides_whether_it_was_safe(billing):
    billing.expect()
    billing.write("invoices", *invoices([0]), header=TRANSACTION)
    billing.write("invoices", *invoices([0]))
    billing.commit(1)
    assert billing.findings().lost_records == 0


def test_an_output_of_an_unknown_writer_is_safe(billing):
    billing.expect()
    billing.commit(1)
    billing.write("invoices", *invoices([0]), client_id="prober")
    findings = billing.findings()
    assert findings.lost_records == 0
    assert str(findings.comparisons[0]).endswith("of the output") is True


def test_a_lost_output_counts_once_if_several_expectations_share_its_topic(billing):
    billing.service = Service(expectations=[Expectation("invoices", "orders"), Expectation("invoices,audit", "orders")])
    billing.write("audit", *invoices([0]))
    billing.write("invoices", *invoices([0]), acks=1, stored=False)
    billing.write("invoices", *invoices([1]))
    billing.commit(2)
    assert len(billing.findings().gone) == 1


def test_two_expectations_choose_their_identifiers_independently(billing):
    billing.service = Service(expectations=[Expectation("invoices", "orders", field) for field in ("order", "typo")])
    billing.write("invoices", '{"order": 100}')
    with pytest.raises(WrongExpectationError, match="typo"):
        billing.findings()


def test_of_two_identical_batches_each_has_its_own_acknowledgement(billing):
    billing.expect()
    billing.write("invoices", *invoices([0]), made_ms=1, acks=1, stored=False)
    billing.write("invoices", "other")
    billing.commit(1)
    billing.write("invoices", *invoices([0]), made_ms=1, acks=1)
    assert offsets(billing.findings().at_risk) == [0]


@pytest.mark.parametrize("clue", ["transaction", "client id", "violations"])
def test_the_service_is_the_group_that_shares_most_with_the_writer(clients, clue):
    clients.expect()
    clients.feed(*range(100, 110))
    ids = {"billing": "app", "audit": "auditor" if clue == "client id" else "app"}
    for group in ("audit", "billing"):
        clients.step("join", group, client_id=ids[group])
        position = {"group": group, "topic": "orders", "partition": 0, "offset": 0}
        clients.ask("OffsetFetch", positions=[position], client_id=ids[group])
    clients.commit(2, **{"producer": [7, 0]} if clue == "transaction" else {})
    if clue != "violations":
        clients.commit(5, "audit", client_id=ids["audit"])
    clients.write("invoices", *invoices([8, 9]), header=TRANSACTION)
    clients.end_transaction(commits=True)
    for group in ids:
        clients.step("heartbeat", group, client_id=ids[group])
    assert clients.findings().comparisons[0].group.name == "billing"


@pytest.mark.parametrize("audited", [2, 5])
def test_the_service_is_the_group_with_the_most_safe_commits_and_then_with_the_most_violations(billing, audited):
    billing.expect()
    billing.join("audit")
    billing.read(0, 10, "audit")
    billing.write("invoices", *invoices([0, 1]))
    billing.commit(audited, "audit")
    billing.write("invoices", *invoices([2]))
    billing.commit(3)
    billing.step("heartbeat", "audit")
    assert billing.findings().comparisons[0].group.name == "billing"


def test_a_group_that_reads_another_topic_is_not_the_service(billing):
    billing.expect(group="mail")
    billing.ask("OffsetCommit", group="mail", committed=[{"topic": "invoices", "partition": 0, "offset": 1}])
    with pytest.raises(WrongExpectationError, match="no group 'mail' read orders"):
        billing.findings()


def test_a_restart_in_a_new_group_skips_only_the_uncommitted_records_before_its_start(billing):
    billing.expect()
    billing.write("invoices", *invoices([0, 2]))
    billing.commit(3)
    billing.now_ms += 1
    billing.join("random")
    billing.read(4, 10, "restarted")
    billing.write("invoices", *invoices([5]))
    gone = billing.findings().comparisons[0].gone
    assert [(violation.record.offset, bool(violation.committed_ns)) for violation in gone] == [(1, True), (3, False)]


def test_a_service_without_a_group_is_judged_by_the_gaps_in_its_outputs(clients):
    clients.expect()
    clients.feed(*range(100, 110))
    clients.read(0, 10)
    clients.write("invoices", *invoices([0, 2]))
    assert offsets(clients.findings().gone) == [1]


@pytest.mark.parametrize(("offset", "is_new", "named"), [(-1, True, [0, 1]), (-1, False, []), (2, True, [])])
def test_new_input_before_the_start_of_a_group_without_offsets_is_named(clients, offset, is_new, named):
    clients.expect()
    clients.feed(*range(100, 110))
    clients.history.begin(1 if is_new else clients.now_ns)
    clients.join(offset=offset)
    clients.ask("ListOffsets", latest=[["orders", 0]])
    clients.read(2, 10)
    clients.write("invoices", *invoices([3, 4]))
    assert offsets(clients.findings().comparisons[0].before_start) == named
    assert clients.settings == (["auto.offset.reset=earliest"] if named else [])


# --- the comparison with clean runs


def test_a_missing_output_counts_once_and_only_if_it_was_committed_or_all_work_is_done(billing):
    clean = Clients()
    clean.write("invoices", *invoices(range(10)))
    records = clean.read_logs()["invoices", 0].records
    reference = Reference("invoices", billing.read_logs()["orders", 0].records, [records], None, has_check=False)
    billing.references = [reference]
    billing.write("invoices", *invoices([0]), acks=1, stored=False)
    billing.write("invoices", *invoices(range(1, 8)))
    billing.write("invoices", *invoices([8]), header=TRANSACTION)
    billing.write("invoices", *invoices([9]), **FAILS)
    billing.write("audit", "a", **FAILS)
    billing.commit(1)
    findings = billing.findings()
    assert offsets(findings.gone) == [0]
    assert [batch.partition[0] for batch in findings.given_up] == ["invoices"]
    assert str(findings.comparisons[0]) == "invoices was matched to orders by key and value"
    billing.commit(10)
    findings = billing.judged(is_finished=True)
    assert [str(record) for record in findings.gone] == [f"orders/0 offset {offset} key 'k'" for offset in (0, 8, 9)]


def test_a_missing_output_that_names_no_input_is_lost_too(billing):
    clean = Clients()
    clean.write("invoices", *invoices(range(10)), "the end")
    records = clean.read_logs()["invoices", 0].records
    billing.references = [
        Reference("invoices", billing.read_logs()["orders", 0].records, [records], None, has_check=False)
    ]
    billing.write("invoices", *invoices(range(10)))
    billing.commit(10)
    assert [record.value for record in billing.judged(is_finished=True).gone] == [b"the end"]


@pytest.mark.parametrize(("acks", "is_redone", "lost"), [(0, True, 0), (0, False, 1), (1, True, 1)])
def test_a_dropped_batch_with_acks_0_is_no_loss_if_its_input_is_processed_again(billing, acks, is_redone, lost):
    clean = Clients()
    clean.write("invoices", *invoices(range(10)))
    records = clean.read_logs()["invoices", 0].records
    reference = Reference("invoices", billing.read_logs()["orders", 0].records, [records], None, has_check=False)
    billing.references = [reference]
    billing.write("invoices", *invoices([0]), acks=acks, stored=False)
    billing.write("invoices", *invoices(range(not is_redone, 10)))
    assert len(billing.findings(is_finished=True).lost_writes) == lost


def test_a_harmless_batch_with_acks_0_does_not_hide_a_later_loss(billing):
    billing.references = []
    billing.write("audit", "a", acks=0, stored=False)
    billing.write("audit", "b", acks=1, stored=False)
    assert [batch.acks for batch in billing.findings().lost_writes] == [1]


def test_missing_records_are_listed_by_offset_whether_or_not_they_have_a_key(clients):
    records = [TopicRecord("out", 0, offset, key, b"a") for offset, key in ((1, None), (0, b"k"), (0, b"l"))]
    clients.references = [Reference("out", [], [records], None, has_check=False)]
    assert offsets(clients.judged(is_finished=True).gone) == [0, 0, 1]


def test_an_equal_record_that_was_sent_at_the_same_moment_is_no_second_attempt(clients):
    for made_ms, error in ((1, NOT_ENOUGH_REPLICAS), (2, 0)):
        clients.write("invoices", "a", made_ms=made_ms, error=error, t_ns=5 * NS_PER_MS)
    assert len(clients.findings().given_up) == 1


def test_retries_in_other_batches_count_although_the_first_responses_were_sent_too_late():
    clients = Clients()
    clients.write("invoices", "a", "b", made_ms=1, connection="closed")
    clients.write("invoices", "c", made_ms=1, connection="closed")
    clients.write("invoices", "a", "b", "c", "d", made_ms=1, connection="new")
    findings = clients.findings()
    assert (findings.stored_twice, clients.activity.acked) == (3, 4)


def test_a_transaction_that_was_committed_by_its_producer_and_aborted_by_the_log_is_lost():
    clients = Clients()
    clients.write("invoices", "a", "b", header=TRANSACTION)
    clients.end_transaction(commits=False)
    clients.history.writes.batches[0].committed_ns = clients.now_ns
    assert len(clients.findings().gone) == 2
    assert clients.settings == []


def test_acks_is_not_advised_if_writes_with_acks_all_were_lost_too():
    clients = Clients()
    clients.write("invoices", "a", acks=1, stored=False)
    clients.write("invoices", "b", stored=False)
    assert len(clients.findings().gone) == 2
    assert clients.settings == []
