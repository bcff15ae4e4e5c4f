"""What a program did before a fault, whether it has resumed that, and how long its records waited."""

import pytest

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.waits import Wait
from tests.brokerdemo.testing.judge.clients import NOT_ENOUGH_REPLICAS, TRANSACTION, Clients
from tests.tables import case, cases

WRITE, READ, COMMIT = "to write a record", "to read orders/0", "to commit what it reads"
ORDERS, INVOICES = TopicPartition("orders", 0), TopicPartition("invoices", 0)


class Program(Clients):
    """Plays a script. A number is a pause in ms, and any other word names a request or an event."""

    def __init__(self, script):
        super().__init__()
        self.now_ms, self.fed, self.fetched = 100_000, 0, 0
        self.play(script)

    def play(self, script):
        for word in script.split():
            if word.isdigit():
                self.now_ms += int(word)
            else:
                EVENTS[word](self)

    def give(self):
        self.feed(self.fed)
        self.fed += 1

    def fetch(self):
        self.read(self.fetched, self.fed)
        self.fetched = self.fed


EVENTS = {
    "write": lambda program: program.write("invoices", program.now_ms),
    "fail": lambda program: program.write("invoices", "a", error=NOT_ENOUGH_REPLICAS),
    "feed": Program.give,
    "fetch": Program.fetch,
    "join": lambda program: program.join(),
    "leave": lambda program: program.step("leave"),
    "commit": lambda program: program.commit(program.fetched),
    "audit": lambda program: program.commit(program.fetched, "audit"),
    "start": lambda program: program.history.started(program.now_ns),
    "fault": lambda program: program.history.begin(program.now_ns),
}
WRITES, FETCHES, COMMITS = "write 100 write 100 write", "fetch 100 fetch 100 fetch", "feed join fetch commit"


@cases(
    case("three writes", script=WRITES, must_write=True, is_warm=True),
    case("two writes", script="write write", is_warm=False),
    case("three fetches", script=FETCHES, is_warm=True),
    case("fetches of a writer", script=FETCHES, must_write=True, is_warm=False),
    case("two fetches", script="fetch fetch", is_warm=False),
    case("a group without a commit", script=f"join {FETCHES}", is_warm=False),
    case("a commit", script=COMMITS, is_warm=True),
    case("writes before a restart", script=f"{WRITES} start", must_write=True, is_warm=False),
    must_write=False,
)
def test_a_baseline_needs_three_writes_or_fetches_or_a_commit(script, must_write, is_warm):
    assert Program(script).history.routine.is_warm(must_write=must_write) is is_warm


@pytest.mark.parametrize(
    ("before", "unfinished"),
    [
        (f"{WRITES} 2900", [WRITE]),
        (f"{WRITES} 3100", []),
        ("write 4000 write 7900", [WRITE]),
        ("write 4000 write 8100", []),
        ("write", []),
        (f"fault start {WRITES}", [WRITE]),
        (FETCHES, [READ]),
        ("fetch 4000 fetch 7900", [READ]),
        (f"{FETCHES} 3100", []),
        (COMMITS, [COMMIT]),
        (f"{COMMITS} {WRITES}", [WRITE, COMMIT]),
        (f"{COMMITS} {WRITES} start", []),
    ],
)
def test_a_program_must_resume_only_what_it_did_regularly_before_the_fault(before, unfinished):
    program = Program(f"{before} fault")
    since_ms = program.now_ms
    program.play("feed")
    assert program.unfinished(since_ms) == unfinished
    assert program.history.routine.was_active == bool(unfinished)


@pytest.mark.parametrize("script", ["", f"{COMMITS} {WRITES} fault start"])
def test_a_program_that_has_just_started_has_nothing_to_resume(script):
    program = Program(script)
    assert program.history.routine.was_active is False
    assert program.unfinished(program.now_ms) == []


@pytest.mark.parametrize(
    ("before", "after", "commits", "unfinished"),
    [
        (WRITES, "write 400 write", True, [WRITE]),
        (WRITES, "write 498 write", True, []),
        (FETCHES, "fetch 500 fetch", True, []),
        (f"{WRITES} {FETCHES}", "write 500 write", True, [READ]),
        (f"{WRITES} {FETCHES}", "write 500 write", False, []),
        (COMMITS, "feed", False, [READ]),
        (COMMITS, "feed fetch commit", True, []),
        (COMMITS, "feed feed commit", True, [COMMIT]),
        (f"{COMMITS} feed feed", "fetch feed commit", True, [COMMIT]),
        (COMMITS, "fetch 500 fetch", True, []),
        (f"{COMMITS} audit leave 1", "feed fetch audit", True, []),
        (f"{COMMITS} audit 1", "feed fetch audit", True, [COMMIT]),
        (f"{COMMITS} audit", "leave feed fetch audit", True, [COMMIT]),
        (f"{COMMITS} leave 1", "feed", True, [COMMIT]),
        ("feed fetch audit join fetch commit 1", "feed fetch commit", True, [COMMIT]),
        ("fail", "", True, ["to write to invoices/0"]),
        ("", "fail", True, []),
    ],
)
def test_what_a_program_has_yet_to_resume(before, after, commits, unfinished):
    program = Program(f"{before} fault")
    since_ns = program.now_ns
    program.play(f"1 {after}")
    list_unfinished = (
        program.history.routine.unfinished if commits else program.history.routine.unfinished_without_commits
    )
    assert list_unfinished(since_ns, program.now_ns) == unfinished


@pytest.mark.parametrize(
    ("first", "second", "pause_ms", "unfinished"),
    [
        (9, 0, 3000, [COMMIT]),
        (9, 2, 3000, []),
        (3, 0, 3000, []),
        (3, 2, 2000, [COMMIT]),
    ],
)
def test_a_slow_consumer_has_resumed_unless_it_ignores_a_partition(first, second, pause_ms, unfinished):
    def commit(partition, offset):
        result = {"topic": "orders", "partition": partition, "offset": offset}
        clients.ask("OffsetCommit", group="billing", committed=[result])

    clients = Program("")
    commit(0, 1)
    commit(1, 1)
    clients.play("fault")
    since_ms = clients.now_ms
    results = [{"topic": "orders", "partition": partition, "offset": 5} for partition in (0, 1)]
    clients.ask("Produce", client_id="prober", produced=results)
    commit(0, 2)
    clients.now_ms += pause_ms
    commit(0, first)
    commit(1, second)
    assert clients.unfinished(since_ms) == unfinished


@pytest.mark.parametrize(
    ("script", "runs", "wait"),
    [
        (f"{WRITES} fault 2000", True, ("write", INVOICES, 1898, None)),
        (f"{WRITES} fault 2000", False, None),
        (f"{WRITES} fault 550", True, None),
        (f"{FETCHES} fault feed 400", True, None),
        ("write 2000 write fault 3900", True, None),
        (f"{FETCHES} fault feed 2000", True, ("read", ORDERS, 2000, None)),
        (f"{FETCHES} fault 2000", True, None),
        ("fault fail 2000", True, ("write", INVOICES, 2002, "app")),
        ("fault fail 2000", False, None),
    ],
)
def test_a_record_that_still_waits_counts_while_the_program_runs(script, runs, wait):
    program = Program(script)
    program.history.waits.note_open([], program.now_ns, runs=runs)
    longest = program.history.waits.activity.longest_wait
    assert (longest and (longest.verb, longest.partition, longest.ms, longest.client_id)) == wait
    assert not (longest and longest.is_over)


@pytest.mark.parametrize(("error", "waited_ms"), [(NOT_ENOUGH_REPLICAS, 2006), (None, 2003)])
def test_an_abandoned_record_has_waited_until_its_last_attempt_failed(error, waited_ms):
    program = Program("fault")
    for _ in range(3):
        program.write("invoices", "a", made_ms=100_000, error=error)
        program.now_ms += 1000
    program.history.waits.note_open(program.history.writes.batches, program.now_ns, runs=False)
    assert program.history.waits.activity.longest_wait.ms == waited_ms


def test_a_pause_that_a_fault_caused_is_not_the_usual_one():
    program = Program(f"{WRITES} {FETCHES} fault 9000 write fetch fault")
    since_ms = program.now_ms
    program.play("1 write fetch 500 write fetch")
    assert program.history.routine.was_active is True
    assert program.unfinished(since_ms) == []


def test_a_missing_write_is_expected_in_the_partition_of_the_last_one():
    program = Program(WRITES)
    program.write("audit", "a")
    program.play("fault 2000")
    program.history.waits.note_open([], program.now_ns, runs=True)
    assert program.history.waits.activity.longest_wait.partition == ("audit", 0)


def test_a_program_without_requests_has_not_worked():
    history = Program("fault").history
    assert history.progress.has_worked_since(0) is False
    assert history.progress.last_read is None
    assert history.progress.advanced_ns == 0
    assert history.triggered_ns == 0
    assert history.stopped_ns == 0
    assert history.writes.last_sent_ns == 0
    assert history.reads.assigned_ns == 0


def test_the_history_of_a_long_run_keeps_only_the_latest_requests():
    history = Program("fetch").history
    history.requests.extend(list(history.requests) * 100_000)
    assert len(history.requests) == 100_000


def test_all_partitions_that_are_no_longer_read_are_named():
    program = Program("")
    program.ask("Fetch", fetched=[{"topic": "orders", "partition": number, "offset": 0} for number in (1, 0)])
    program.play("fault")
    assert program.unfinished(program.now_ms) == ["to read orders/0, orders/1"]


def test_a_fetch_ends_the_wait_of_its_records():
    program = Program("fetch fault feed 700 fetch")
    wait = program.history.waits.activity.longest_wait
    assert wait.verb == "read"
    assert wait.partition == ORDERS
    assert wait.ms == 701
    assert wait.client_id == "app"
    assert wait.is_over is True


@pytest.mark.parametrize(
    ("before", "made_ms", "waited_ms"),
    [
        ("", 100_500, 2500),
        ("", 900_000, 1000),
        ("write 1500", 100_000, 1000),
        ("write 500", 100_001, 3000),
        (WRITES, 900_000, 2900),
    ],
)
def test_a_write_waits_from_its_timestamp_unless_the_program_sets_that_itself(before, made_ms, waited_ms):
    program = Program(f"{before} fault 2000")
    program.write("invoices", "a", made_ms=made_ms, error=NOT_ENOUGH_REPLICAS)
    program.now_ms += 1000
    program.write("invoices", "a", "b", made_ms=made_ms)
    assert program.history.waits.activity.longest_wait.ms == pytest.approx(waited_ms, abs=10)


def test_a_batch_with_the_timestamp_of_the_one_just_before_it_may_have_waited_since_then():
    program = Program("write 500")
    program.write("invoices", "a", made_ms=100_000)
    assert program.history.waits.activity.longest_wait.ms == 504


def test_a_retry_does_not_hide_that_the_program_repeats_its_latest_timestamp():
    program = Program("")
    for value, made_ms, error in (("a", 100_000, NOT_ENOUGH_REPLICAS), ("b", 100_001, 0), ("a", 100_000, 0)):
        program.write("invoices", value, made_ms=made_ms, error=error)
    program.play("1500")
    program.write("invoices", "c", made_ms=100_001)
    assert program.history.waits.activity.longest_wait.ms < 10


def test_a_batch_with_the_programs_own_timestamps_waits_from_its_first_attempt_although_a_part_was_delivered():
    program = Program("")
    program.write("invoices", "a", "b", made_ms=900_000, error=NOT_ENOUGH_REPLICAS)
    program.write("invoices", "a", made_ms=900_000)
    assert program.history.waits.wanted_ns(program.history.writes.batches[0]) == 100_001 * NS_PER_MS


def test_timestamps_are_on_the_wall_clock():
    program = Program("")
    program.history = ProgramHistory(wall_clock_ns=1000 * NS_PER_S)
    program.write("invoices", "a", made_ms=1_000_000 + program.now_ms - 300)
    assert program.history.waits.activity.longest_wait.ms == 302


@pytest.mark.parametrize(("end_ns", "ms"), [(1_260_000, 1.3), (-5_000_000, 0)])
def test_a_wait_is_rounded_to_a_tenth_of_a_millisecond_and_never_negative(end_ns, ms):
    assert Wait("read", ORDERS, 0, end_ns).ms == ms


@pytest.mark.parametrize(
    ("api", "fields", "reused"),
    [
        ("InitProducerId", {"transactional_id": "billing"}, "transactional.id=billing"),
        ("JoinGroup", {"step": "join", "group": "billing", "instance": "pod-1"}, "group.instance.id=pod-1"),
        ("InitProducerId", {}, None),
        ("AddOffsetsToTxn", {"transactional_id": "billing"}, None),
    ],
)
def test_an_id_is_reused_if_clients_claim_it_before_and_after_a_start(api, fields, reused):
    program = Program("")
    times_ns = []
    for name in ("first", "second"):
        times_ns.append(program.now_ns + 1)
        program.ask(api, connection=name, member=name, **fields)
    assert list(map(program.history.exclusive_ids.reused, [*times_ns, program.now_ns + 1])) == [None, reused, None]


@pytest.mark.parametrize(
    ("act", "advances"),
    [
        (lambda program: program.read(0, 1), False),
        (lambda program: program.step("heartbeat"), False),
        (lambda program: program.step("assigned", error=27), False),
        (lambda program: program.step("assigned"), True),
        (lambda program: program.step("join", correlation_id=99), True),
    ],
)
def test_only_new_records_and_the_steps_of_a_rebalance_are_progress(act, advances):
    program = Program("feed fetch fetch")
    program.ask("JoinGroup", asked_ns=0, session_timeout_ms=6000, correlation_id=99)
    act(program)
    assert (program.history.progress.advanced_ns == program.now_ns) is advances


def test_the_groups_of_a_program_are_those_since_its_last_start():
    program = Program(f"{COMMITS} start 1 audit")
    program.ask("FindCoordinator", group="mail")
    assert [group.name for group in program.history.routine.groups] == ["audit"]
    assert program.history.group_ids == {"billing", "audit", "mail"}
    assert program.history.progress.has_worked_since(program.now_ns) is False
    assert program.history.takeover_ns == 6000 * NS_PER_MS


def test_a_programs_own_write_to_its_input_does_not_lower_the_offset_that_it_must_commit():
    program = Program("")
    program.write("orders", "again")
    program.commit(1)
    assert [program.history.has_committed({ORDERS: end}) for end in (1, 2)] == [True, False]


@pytest.mark.parametrize(("error", "given_up"), [(0, 0), (NOT_ENOUGH_REPLICAS, 2)])
def test_a_rejected_record_is_not_delivered_by_the_commit_of_its_transaction(error, given_up):
    program = Program("")
    for sequence, its_error in enumerate((NOT_ENOUGH_REPLICAS, error)):
        program.write("invoices", "a", header=TRANSACTION | {"base_sequence": sequence}, error=its_error)
        program.end_transaction(commits=True)
    assert program.findings().lost_records == given_up


def test_the_input_is_committed_only_in_all_partitions_and_an_aborted_write_needs_no_commit():
    program = Program(COMMITS)
    program.write("orders", "aborted", header=TRANSACTION)
    assert not program.history.has_committed({ORDERS: 2})
    assert program.history.has_committed({ORDERS: 1})
    assert not program.history.has_committed({ORDERS: 1, TopicPartition("orders", 1): 1})


@pytest.mark.parametrize(("killed_after_ms", "is_read"), [(100, False), (-100, True)])
def test_a_new_process_may_get_the_port_of_the_killed_one(killed_after_ms, is_read):
    clients = Clients()
    clients.read(0, 4)
    clients.now_ms += 1000
    clients.history.killed(clients.now_ns + killed_after_ms * NS_PER_MS)
    fetched = {"topic": "orders", "partition": 0, "error": 0, "offset": 4, "next_offset": 8}
    clients.ask("Fetch", took_ms=500, connection="billing", fetched=[fetched])
    assert clients.history.waits.activity.read == (8 if is_read else 4)
