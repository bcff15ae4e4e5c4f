"""Recognising client libraries, their settings and their known bugs."""

from functools import partial

import pytest

from brokerdemo.testing.certify.outcome import Conduct, Outcome
from brokerdemo.testing.judge.known_bugs import hangs_by_chance, known_bug, stalled_transaction
from brokerdemo.testing.judge.libraries import Library
from tests.brokerdemo.testing.judge.clients import MESSAGE_TOO_LARGE, NOT_ENOUGH_REPLICAS, TRANSACTION, Clients
from tests.tables import case, cases


@pytest.fixture
def clients():
    return Clients()


def as_aiokafka(clients):
    clients.ask("Metadata", version=5)
    clients.ask("Produce", version=7)


@pytest.mark.parametrize(
    ("software", "is_known"),
    [
        ("librdkafka 2.16.0", True),
        ("librdkafka 2.6.0", True),
        ("confluent-kafka-python 2.16.2-rdkafka-2.16.0", True),
        ("confluent-kafka-go 2.16.0", True),
        ("confluent-kafka-javascript 1.9.0-librdkafka-2.16.0", True),
        ("rdkafka-ruby 0.25.0-librdkafka-2.16.0", True),
        ("librdkafka 9.0.0", False),
        ("librdkafka 0.11.0", False),
        ("kgo 2.16.0", False),
        ("", False),
    ],
)
def test_a_known_bug_needs_its_library_in_a_version_that_has_it(clients, software, is_known):
    clients.software = software
    clients.trigger_fault("OffsetFetch:before:NOT_COORDINATOR")
    assert ("5586" in known_bug(clients.history, ["stuck"], "")) is is_known


@pytest.mark.parametrize("api", ["OffsetFetch", "Fetch"])
def test_a_known_bug_needs_its_symptom_and_its_requests(clients, api):
    clients.software = "librdkafka 2.16.0"
    clients.trigger_fault("OffsetFetch:before:NOT_COORDINATOR")
    assert not known_bug(clients.history, ["lost", "stuck"], "")
    clients.now_ms += 1
    clients.ask(api)
    assert not known_bug(clients.history, ["stuck"], "")


@pytest.mark.parametrize(("topic", "is_known"), [("customers", True), ("orders", False)])
def test_the_fetches_of_another_consumer_do_not_hide_a_known_bug(clients, topic, is_known):
    clients.software = "librdkafka 2.16.0"
    clients.ask("Fetch", connection="table", fetched=[{"topic": "customers", "partition": 0, "offset": 0}])
    clients.step("join")
    clients.trigger_fault("OffsetFetch:before:NOT_COORDINATOR")
    clients.now_ms += 1
    clients.ask("Fetch", connection="table", fetched=[{"topic": topic, "partition": 0, "offset": 0}])
    assert bool(known_bug(clients.history, ["stuck"], "")) is is_known


def test_a_hang_of_confluent_kafka_python_is_no_bug_of_kafka_python(clients):
    clients.software = "confluent-kafka-python 3.0.0-rdkafka-3.0.0"
    clients.trigger_fault("EndTxn:after:kill_broker", transactional_id="billing")
    assert not known_bug(clients.history, ["stuck"], "")


@cases(
    case("the bug", is_aiokafka=True, commits=True),
    case("it aborts", is_aiokafka=True, commits=False),
    case("another library", is_aiokafka=False, commits=True),
)
def test_aiokafka_is_recognised_by_its_requests(clients, is_aiokafka, commits):
    if is_aiokafka:
        as_aiokafka(clients)
    clients.trigger_fault("Produce:before:MESSAGE_TOO_LARGE", transactional_id="billing")
    clients.write("invoices", "a", header=TRANSACTION, error=MESSAGE_TOO_LARGE)
    clients.end_transaction(commits=commits, transactional_id="billing")
    assert bool(known_bug(clients.history, ["lost"], "")) is (is_aiokafka and commits)


@pytest.mark.parametrize("later", [["ListOffsets", "OffsetFetch"], ["OffsetFetch", "ListOffsets"], []])
def test_aiokafka_is_blamed_for_a_reset_only_if_it_has_not_asked_for_its_offsets_again(clients, later):
    as_aiokafka(clients)
    clients.trigger_fault("OffsetFetch:before:NOT_COORDINATOR")
    for api in later:
        clients.now_ms += 1
        clients.ask(api)
    assert ("auto_offset_reset" in known_bug(clients.history, ["lost"], "")) is (later[:1] == ["ListOffsets"])


@pytest.mark.parametrize(("later_ms", "error", "is_known"), [(5000, 45, True), (100, 45, False), (5000, 0, False)])
def test_aiokafka_is_blamed_only_while_the_program_keeps_meeting_a_gap_in_the_sequence(
    clients, later_ms, error, is_known
):
    as_aiokafka(clients)
    clients.trigger_fault("Produce:before:MESSAGE_TOO_LARGE")
    clients.write("invoices", "a", error=MESSAGE_TOO_LARGE)
    clients.now_ms += later_ms
    clients.write("invoices", "a", error=error)
    assert ("OutOfOrderSequenceNumber" in known_bug(clients.history, ["stuck"], "")) is is_known


@pytest.mark.parametrize(
    ("software", "setting", "spelling"),
    [
        ("librdkafka 2.16.0", "retries", "acks=1, which does not wait for replication\n"),
        ("sarama 1.62.0", "Producer.Retry.Max", "(in sarama: Producer.RequiredAcks = WaitForAll)"),
        ("kafka-python 3.0.12", "retries", "(in kafka-python: acks='all')"),
        ("", "request_timeout_ms", "(in aiokafka: acks='all')"),
    ],
)
def test_advice_names_a_setting_that_the_library_has(clients, software, setting, spelling):
    clients.software = software
    as_aiokafka(clients)
    clients.write("invoices", "a", acks=1, stored=False)
    clients.write("invoices", "b", acks=1, error=NOT_ENOUGH_REPLICAS)
    clients.findings()
    assert clients.settings == ["acks=all", setting]
    assert spelling in clients.advice


def moved_coordinator(clients, point="OffsetFetch:before:COORDINATOR_NOT_AVAILABLE"):
    clients.ask("OffsetFetch")
    clients.ask("Fetch")
    clients.trigger_fault(point)


def reused_sequence(clients, commits=False, sequence=0):
    clients.end_transaction(commits=False)
    clients.write("invoices", "a", header=TRANSACTION)
    clients.trigger_fault("Produce:after:drop")
    clients.now_ms += 1
    clients.end_transaction(commits=commits)
    clients.write("invoices", "b", header=TRANSACTION | {"base_sequence": sequence}, stored=False)


def committed_rejection(clients, point="Produce:before:MESSAGE_TOO_LARGE"):
    clients.end_transaction(commits=False, transactional_id="billing")
    clients.trigger_fault(point, transactional_id="billing")
    clients.now_ms += 1
    clients.end_transaction(commits=True, transactional_id="billing")


def dead_coordinator(clients, point="EndTxn:after:kill_broker", transactional_id="billing", then="Metadata"):
    clients.ask("InitProducerId")
    clients.trigger_fault(point, transactional_id=transactional_id)
    clients.now_ms += 1
    clients.ask(then)


def unsent_offsets(clients, point="Produce:after:kill_broker", error=0, then=("FindCoordinator",)):
    clients.ask("TxnOffsetCommit")
    clients.ask("FindCoordinator")
    clients.trigger_fault(point)
    clients.ask("AddOffsetsToTxn", error=error)
    for api in then:
        clients.ask(api)


def split_batch(clients, batches=("abc", "a"), transactional_id="billing", then="Metadata"):
    clients.ask("EndTxn")
    clients.trigger_fault("Produce:before:MESSAGE_TOO_LARGE=4s", transactional_id=transactional_id)
    for values in batches:
        clients.write("invoices", *values, error=MESSAGE_TOO_LARGE)
    clients.ask(then)


def lost_rejoin(clients, point="SyncGroup#2:after:drop", then="Metadata"):
    clients.ask("SyncGroup")
    clients.trigger_fault(point)
    clients.now_ms += 1
    clients.ask(then)


BUGS = {
    "hang": (moved_coordinator, "librdkafka 2.16", "stuck", "reads nothing more"),
    "sequence": (reused_sequence, "librdkafka 2.16", "lost", "reuses a sequence number"),
    "rejection": (committed_rejection, "aiokafka 0.14", "lost", "commits a transaction"),
    "lookup": (dead_coordinator, "aiokafka 0.14", "crashed", "fails for good"),
    "coordinator": (dead_coordinator, "kafka-python 3.0", "stuck", "hangs in a transaction"),
    "offsets": (unsent_offsets, "kafka-python 3.0", "stuck", "send_offsets_to_transaction"),
    "stall": (partial(unsent_offsets, then=()), "librdkafka 2.16", "stuck", "stalls after AddOffsetsToTxn"),
    "split": (split_batch, "kafka-python 3.0", "stuck", "commit_transaction"),
    "rejoin": (lost_rejoin, "kafka-python 3.0", "stuck", "failed SyncGroup"),
}
TRACEBACK = "KafkaError: Unexpected error during batch delivery"


@pytest.mark.parametrize("name", BUGS)
def test_a_known_bug_explains_its_symptom_and_a_failed_check_and_names_its_versions(clients, name):
    requests, clients.software, symptom, text = BUGS[name]
    assert not known_bug(clients.history, [symptom], TRACEBACK), "no fault was triggered"
    requests(clients)
    description = known_bug(clients.history, [symptom, "check"], TRACEBACK)
    assert text in description
    assert clients.software.split()[1] in description.partition("(seen in ")[2]
    assert not known_bug(clients.history, [symptom, "twice"], TRACEBACK)
    assert bool(known_bug(clients.history, [symptom], "KeyError")) is (name != "lookup")


@pytest.mark.parametrize(
    ("name", "difference"),
    [
        ("hang", {"point": "OffsetFetch:before:COORDINATOR_LOAD_IN_PROGRESS"}),
        ("hang", {"point": "JoinGroup:before:NOT_COORDINATOR"}),
        ("sequence", {"commits": True}),
        ("sequence", {"sequence": 1}),
        ("rejection", {"point": "Produce:before:NOT_ENOUGH_REPLICAS"}),
        ("rejection", {"point": "TxnOffsetCommit:before:GROUP_AUTHORIZATION_FAILED"}),
        ("lookup", {"point": "EndTxn:after:drop"}),
        ("lookup", {"transactional_id": ""}),
        ("coordinator", {"point": "EndTxn:after:drop"}),
        ("coordinator", {"point": "Produce:after:kill_broker"}),
        ("offsets", {"point": "Produce:after:drop"}),
        ("offsets", {"error": 30}),
        ("offsets", {"then": []}),
        ("offsets", {"then": ["FindCoordinator", "TxnOffsetCommit"]}),
        ("rejoin", {"point": "SyncGroup#1:after:drop"}),
        ("rejoin", {"point": "JoinGroup#2:after:drop"}),
        ("rejoin", {"then": "SyncGroup"}),
        ("split", {"batches": ["a"]}),
        ("split", {"batches": ["abc", "ab"]}),
        ("split", {"transactional_id": ""}),
        ("split", {"then": "EndTxn"}),
        *(
            ("coordinator", {"then": api})
            for api in ("InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "TxnOffsetCommit", "EndTxn")
        ),
    ],
)
def test_a_failure_with_other_requests_is_the_programs_own(clients, name, difference):
    requests, clients.software, symptom, _ = BUGS[name]
    requests(clients, **difference)
    assert not known_bug(clients.history, [symptom], TRACEBACK)


@pytest.mark.parametrize(("consumer", "is_known"), [("aiokafka-0.14.1", True), ("aiokafka-0.16.0", False)])
def test_the_version_of_an_aiokafka_producer_is_that_of_its_consumer(clients, consumer, is_known):
    as_aiokafka(clients)
    clients.ask("Metadata", version=5, client_id=consumer)
    clients.ask("Fetch", version=11, client_id=consumer)
    dead_coordinator(clients)
    assert bool(known_bug(clients.history, ["crashed"], TRACEBACK)) is is_known


@pytest.mark.parametrize(("name", "software"), [("sequence", "librdkafka 2.6"), ("rejection", "aiokafka 0.12")])
def test_a_bug_that_the_requests_prove_is_recognised_in_any_version(clients, name, software):
    requests, _, symptom, text = BUGS[name]
    clients.software = software
    requests(clients)
    assert text in known_bug(clients.history, [symptom], "")


@pytest.mark.parametrize(
    ("member", "waited_ms", "is_known"), [("m1", 9000, True), ("m1", 100, False), ("", 9000, False)]
)
def test_a_hang_excuses_a_failed_test_only_if_the_test_has_waited_for_a_working_client(
    clients, member, waited_ms, is_known
):
    clients.software = "librdkafka 2.16"
    clients.ask("SyncGroup", member=member)
    moved_coordinator(clients)
    clients.history.observed_until_ns = clients.now_ns + waited_ms * 10**6
    assert bool(known_bug(clients.history, ["check"], "")) is is_known


@pytest.mark.parametrize(
    ("software", "client_id", "requests", "library"),
    [
        ("kgo 1.18.0", "app", {}, ("franz-go", (1, 18))),
        ("apache-kafka-java 4.3.0 rc1", "app", {}, ("Java", (4, 3))),
        ("some-binding 2.3.0", "rdkafka", {}, ("librdkafka", (2, 3))),
        ("sarama dev", "app", {}, ("sarama", ())),
        ("", "aiokafka-0.14.0", {"Metadata": 5, "Produce": 8}, ("aiokafka", (0, 14))),
        ("", "billing-2.1", {"Metadata": 1, "Fetch": 11}, ("aiokafka", ())),
        ("", "app", {"InitProducerId": 0, "Produce": 7}, ("aiokafka", ())),
        ("", "aiokafka-0.12.0", {"Metadata": 0, "Fetch": 4}, ("aiokafka", (0, 12))),
        ("", "aiokafka-producer-1", {"Metadata": 0, "Produce": 7}, ("aiokafka", ())),
        ("", "app", {"JoinGroup": 5, "Fetch": 4}, ("aiokafka", ())),
        ("", "app", {"Metadata": 6, "FindCoordinator": 2}, ("KafkaJS", ())),
        ("", "aiokafka-0.14.0", {"Metadata": 12, "Produce": 7}, ("", ())),
    ],
)
def test_a_library_is_recognised_by_its_name_or_its_request_versions(clients, software, client_id, requests, library):
    clients.software = software
    for api, version in (requests or {"Heartbeat": 3}).items():
        clients.ask(api, version=version, client_id=client_id)
    assert clients.history.library(client_id) == library


@pytest.mark.parametrize(
    ("name", "setting", "own", "spelling"),
    [
        ("Java", "retries", "retries", ""),
        ("librdkafka", "request.timeout.ms", "socket.timeout.ms", ""),
        ("aiokafka", "delivery.timeout.ms", "request_timeout_ms", ""),
        ("aiokafka", "session.timeout.ms", "session.timeout.ms", "session_timeout_ms"),
        ("kafka-python", "enable.auto.commit=false", "enable.auto.commit=false", "enable_auto_commit=False"),
        ("kafka-python", "enable.idempotence=true", "enable.idempotence=true", "enable_idempotence=True"),
        ("franz-go", "metadata.max.age.ms", "MetadataMaxAge", ""),
        *((name, "reconnect.backoff.max.ms", "", "") for name in ("aiokafka", "sarama", "KafkaJS")),
    ],
)
def test_a_library_may_replace_a_setting_lack_it_or_spell_it_differently(name, setting, own, spelling):
    assert Library(name).setting(setting) == own
    assert Library(name).spelling(own) == spelling


@pytest.mark.parametrize("name", ["sarama", "franz-go", "KafkaJS"])
def test_a_library_with_names_of_its_own_has_one_for_each_common_setting(name):
    settings = ["enable.idempotence=true", "enable.auto.commit=false", "auto.offset.reset=earliest"]
    settings += ["auto.commit.interval.ms", "session.timeout.ms", "transaction.timeout.ms"]
    assert all(map(Library(name).spelling, settings))


def test_only_the_client_of_the_last_rejoin_can_hang_by_chance(clients):
    for client_id in ("other", "other", "app"):
        clients.ask(
            "SyncGroup", client_id=client_id, software="kafka-python 3.0" if client_id == "other" else "kgo 1.6"
        )
    assert not hangs_by_chance(clients.history)


@pytest.mark.parametrize(
    ("software", "requests", "is_named"),
    [
        ("librdkafka 2.16", "fault AddOffsetsToTxn FindCoordinator", True),
        ("librdkafka 2.16", "fault AddOffsetsToTxn TxnOffsetCommit", False),
        ("librdkafka 2.16", "AddOffsetsToTxn fault", False),
        ("sarama 1.6", "fault AddOffsetsToTxn", False),
    ],
)
def test_certify_names_a_stalled_transaction(clients, software, requests, is_named):
    clients.software = software
    for request in requests.split():
        clients.now_ms += 1
        if request == "fault":
            clients.history.begin(clients.now_ns)
        else:
            clients.ask(request)
    outcome = Outcome("rolling_restart", conduct=Conduct(["to write"], client_bug=stalled_transaction(clients.history)))
    assert ("stalls after AddOffsetsToTxn" in outcome.notes()[-1]) is is_named
