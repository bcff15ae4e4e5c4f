"""The decisions of a run for sources, for input from a feed command, and for faults of a destination."""

from math import inf

import pytest

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.testing.explore.planning.destination import parse_point
from brokerdemo.testing.explore.planning.plan import Baseline, Kind, Plan
from brokerdemo.testing.explore.planning.points import (
    destination_points,
    early_commit_points_at_destination,
    mid_batch_points,
)
from brokerdemo.testing.explore.reports import failure_details
from brokerdemo.testing.explore.reports.failure_diagram import diagram
from brokerdemo.testing.explore.state.feeding import reaction_wait_ns, wants_input_before_fault
from brokerdemo.testing.explore.state.run_states import RunState, Step
from brokerdemo.testing.explore.verdicts.clean_run_problems import problem_of
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from tests.brokerdemo.testing.explore.simulated_service import DROPPED, KILLED, Service, clean_runs
from tests.brokerdemo.testing.explore.simulated_shapes import (
    NUMBERS,
    OFFERED,
    Api,
    Sink,
    api,
    failed_at_held_write,
    learned,
    ship,
    sink_runs,
)
from tests.tables import case, cases


def crash(service):
    service.trigger_fault(KILLED)
    assert service.wait() is Step.KILL
    assert service.exit(-9) is Step.START
    service.start()


# --- sources


@pytest.mark.parametrize(("has_setup", "first_wait_s"), [(False, 60), (True, 15)])
def test_a_source_has_finished_when_it_is_idle_and_only_its_first_run_waits_long(has_setup, first_wait_s):
    clean, services = learned(Service, ship, has_setup=has_setup)
    assert [problem_of(service.run) for service in services] == [None, None]
    assert [service.waited_s for service in services] == [first_wait_s, 2]
    assert clean.baseline.kind is Kind.SOURCE


def test_a_program_that_pauses_and_then_exits_is_no_source():
    def work(service):
        service.write("lines", *NUMBERS[:6])
        service.now_ms += 50_000
        assert service.run.next_step(service.now_ns) is Step.WAIT
        service.write("lines", *NUMBERS[6:])
        service.exit(0)

    assert learned(Service, work)[0].baseline.kind is Kind.BATCH_JOB


def test_a_consumer_that_was_given_no_input_is_no_source_although_it_has_written():
    service = Service(CleanRuns(Plan(within_ns=15 * NS_PER_S)), sample=0)
    service.read(0, 0)
    ship(service, ["started"])
    assert "did not end" in problem_of(service.run).what


@pytest.mark.parametrize(
    ("after_restart", "once", "result"),
    [(NUMBERS[6:], True, "passed"), (NUMBERS[8:], False, ["lost"]), (NUMBERS[4:], True, ["twice"])],
)
def test_a_restarted_source_is_compared_with_its_clean_runs(after_restart, once, result):
    service = Service(learned(Service, ship, once=once)[0], KILLED)
    service.write("lines", *NUMBERS[:6])
    crash(service)
    ship(service, after_restart)
    assert service.failures() == result


# --- a feed command


def first_run(**baseline):
    """Return a service in its first clean run, whose feed command has yet to deliver a record."""
    plan = Plan(within_ns=15 * NS_PER_S, inputs=OFFERED, has_feed_command=True)
    return Api(CleanRuns(plan, baseline=Baseline(**baseline)), sample=0)


def test_an_accepted_record_must_not_be_lost():
    service = api(KILLED)
    service.accept(skip=[5])
    crash(service)
    service.work()
    assert service.failures() == ["lost"]
    assert list(map(str, service.run.kafka.output.findings.gone)) == ["input 6"]


@pytest.mark.parametrize(("is_refused", "result"), [(True, "passed"), (False, ["twice"])])
def test_only_a_record_that_was_offered_again_may_appear_twice(is_refused, result):
    service = api(DROPPED, once=True)
    service.trigger_fault(DROPPED)
    service.store(0)
    if is_refused:
        service.run.kafka.input.offers.refuse("503")
    service.work()
    assert service.failures() == result


class ApiWithAnonymousOutputs(Api):
    """A service that writes two equal records for each input, so that no output can be tied to its input."""

    def store(self, index):
        self.write("events", "accepted", "accepted")


@pytest.mark.parametrize(("surplus", "result"), [(2, "not judged"), (3, ["twice"])])
def test_a_repeated_offer_excuses_only_as_many_anonymous_outputs_as_one_input_has(surplus, result):
    service = api(DROPPED, ApiWithAnonymousOutputs, once=True)
    service.trigger_fault(DROPPED)
    service.write("events", *["accepted"] * surplus)
    service.run.kafka.input.offers.refuse("503")
    service.work()
    assert service.failures() == result


def test_an_input_without_a_topic_is_confirmed_when_it_is_accepted():
    service = api(DROPPED)
    kafka = service.run.kafka
    kafka.accepted(service.now_ns)
    assert kafka.input.confirmed_ns(0) == service.now_ns
    assert kafka.input.confirmed_ns(1) is None


def test_a_feed_command_needs_the_program_if_it_has_delivered_nothing_before_the_start():
    service = first_run()
    service.now_ms = service.starts_ns[0] // NS_PER_MS + 700
    service.run.kafka.accepted(service.now_ns)
    baseline = service.run.kafka.finished(service.now_ns)
    assert baseline.feed_needs_program
    assert baseline.startup_ns == 700 * NS_PER_MS


@pytest.mark.parametrize(
    ("events", "seconds"),
    [
        pytest.param([], inf, id="it has not started"),
        pytest.param(["connect"], 14.6, id="it has not reacted"),
        pytest.param(["write"], 1, id="it has reacted"),
        pytest.param(["feed", "write"], 14.6, id="it may still read the topic of the feed command"),
    ],
)
def test_the_wait_for_the_reaction_to_an_input(events, seconds):
    service = first_run()
    if "connect" in events:
        service.ask("Metadata")
    if "feed" in events:
        service.feed(NUMBERS[0])
    if "write" in events:
        service.store(0)
    assert reaction_wait_ns(service.run.kafka, usual_ns=NS_PER_S) / NS_PER_S == seconds


@cases(
    case("before any fetch", has_fetched=False, idle_ms=5000, is_due=False),
    case("within the second", idle_ms=900, is_due=False),
    case("after the second", idle_ms=1100, is_due=True),
    has_fetched=True,
)
def test_a_consumer_that_starts_at_the_end_is_fed_once_it_has_fetched_for_a_second(has_fetched, idle_ms, is_due):
    service = first_run(starts_at_end=True, input_topics=frozenset({"orders"}))
    if has_fetched:
        service.read(0, 0)
    assert wants_input_before_fault(service.run.kafka, service.now_ns + idle_ms * NS_PER_MS) is is_due


def test_a_running_number_may_skip_one_for_an_offer_that_failed():
    service = api(DROPPED)
    service.trigger_fault(DROPPED)
    service.sequence += 1
    service.work()
    assert service.failures() == "passed"


def test_a_service_that_accepts_nothing_more_is_stuck_and_has_lost_nothing():
    service = api(DROPPED)
    service.trigger_fault(DROPPED)
    service.run.kafka.input.offers.refuse("503")
    assert service.wait() is Step.END
    assert service.run.state is RunState.STUCK
    assert service.failures() == ["stuck"]


def test_a_feed_command_that_never_succeeds_is_reported_with_its_output():
    service = Api(CleanRuns(Plan(within_ns=NS_PER_S, inputs=OFFERED, has_feed_command=True)), sample=0)
    service.run.kafka.input.offers.refuse("connection refused")
    service.wait()
    problem = problem_of(service.run)
    assert problem.what.startswith("input 1 was not accepted")
    assert "connection refused" in problem.why


class ApiWithWorker(Api):
    """A service that queues each input in a topic for its own consumer."""

    is_consuming = True

    def store(self, index):
        self.write("orders", NUMBERS[index])
        if self.is_consuming:
            self.read(index, index + 1)


@pytest.mark.parametrize(("is_consuming", "result"), [(True, "passed"), (False, ["stuck"])])
def test_a_service_has_not_finished_before_it_has_read_its_own_queue(is_consuming, result):
    service = api(DROPPED, ApiWithWorker, has_check=True)
    service.trigger_fault(DROPPED)
    service.is_consuming = is_consuming
    service.work()
    assert service.failures() == result


class FedThroughKafka(Api):
    """The billing service, whose feed command writes to the topic that it reads."""

    def accept(self, *, skip=()):
        kafka, begin = self.run.kafka, self.fed
        while kafka.input.is_offering:
            self.feed(NUMBERS[self.fed])
            self.fed += 1
            kafka.accepted(self.now_ns)
        self.join(offset=begin)
        self.bill(begin, skip=skip)


def test_a_topic_is_the_input_if_the_feed_command_writes_it_and_the_program_reads_it():
    service = api(DROPPED, FedThroughKafka, topics=["invoices", "orders"])
    service.trigger_fault(DROPPED)
    service.work(skip=[7])
    service.compare()
    service.clean.compare(service.run)
    assert service.clean.baseline.input_topics == {"orders"}
    assert service.clean.doubt == ""
    assert list(map(str, service.run.kafka.output.findings.gone)) == ["orders/0 offset 7"]


def test_input_that_the_feed_command_writes_to_a_topic_must_be_read_and_committed():
    service = api(DROPPED, FedThroughKafka, topics=["invoices", "orders"])
    kafka = service.run.kafka
    while kafka.input.is_offering:
        assert not kafka.input.is_read
        assert not kafka.input.is_committed
        service.feed(NUMBERS[service.fed])
        service.fed += 1
        kafka.accepted(service.now_ns)
    service.join()
    assert not kafka.input.is_read
    service.bill(0, commits=False)
    assert kafka.input.is_read
    assert not kafka.input.is_committed
    service.commit(service.fed)
    assert kafka.input.is_committed


# --- a destination


def test_each_request_of_the_write_of_one_record_gets_points():
    points = destination_points(sink_runs().probed_destination.probe_requests, pause_ns=5 * NS_PER_S)
    assert [str(point).removeprefix("Destination") for point in points] == [
        "#1:before:kill_client=7s",
        "#2:before:kill_client=7s",
        "#3:before:kill_client=7s",
        "#1:after:drop",
        "#2:after:drop",
        "#3:after:drop",
        "#1:before:CONNECTION_REFUSED=4s",
    ]
    assert [parse_point(str(point)) for point in points] == points


@pytest.mark.parametrize("batches", [[4], [2, 2], [3, 1], [1, 3], [1, 2, 1]])
def test_a_connection_is_lost_after_the_second_row_of_a_batch_however_the_input_is_split(batches):
    statements = [statement for rows in (1, *batches) for statement in ("BEGIN", *range(1, rows + 1), "COMMIT")]
    points = mid_batch_points(sink_runs().probed_destination)
    assert [str(point) for point in points] == ["Destination#6:after:drop", "Destination#9:after:drop"]
    assert 2 in [statements[point.nth - 1] for point in points]


@pytest.mark.parametrize(("commits_first", "offsets"), [(True, [6, 7, 8, 9]), (False, [])])
def test_a_failure_names_the_inputs_that_were_committed_while_their_write_was_held(commits_first, offsets):
    outcome = failed_at_held_write(commits_first=commits_first)
    assert [record.offset for record in failure_details.committed_in_outage(outcome.run)] == offsets
    assert any("while their write was held" in line for line in failure_details.details(outcome)) is commits_first
    assert [message.sender for message in diagram(outcome) if "FAULT" in message.text] == ["destination"]


def test_a_program_may_exit_once_at_a_fault_of_its_destination():
    sink = Sink(sink_runs(), "Destination#1:after:drop")
    sink.batch()
    assert sink.wait() is Step.FEED
    sink.feed_next()
    sink.batch()
    assert sink.exit(1) is Step.START
    sink.start()
    sink.join(offset=sink.records_done)
    sink.work()
    assert sink.failures() == "passed"


def test_a_sink_that_never_commits_gets_time_to_reconnect():
    sink = Sink(sink_runs(commits=False), "Destination#1:after:drop")
    while not sink.run.destination.trigger:
        sink.batch(commits=False)
        assert sink.wait() is Step.FEED
        sink.feed_next()
    sink.read(sink.records_done, 12)
    assert sink.wait() is Step.END
    assert sink.waited_s >= 14


@pytest.mark.parametrize(("early", "points"), [(None, []), (9, ["Destination#4:before:kill_client=1s"])])
def test_a_write_that_one_branch_of_a_sink_makes_after_its_commit_gets_a_crash(early, points):
    sink = Sink(sink_runs(), sample=1)
    for offset in range(12):
        sink.run.destination.feeding(offset)
        sink.read(offset, offset + 1)
        if offset == early:
            sink.commit(offset + 1)
        sink.request()
        if offset != early:
            sink.commit(offset + 1)
    assert list(map(str, early_commit_points_at_destination(sink.history, sink.run.destination, 0))) == points


def test_the_probe_stays_alone_while_a_sink_that_commits_first_has_yet_to_write():
    sink = Sink(sink_runs(commits_first=True, commits=False), "Destination#1:before:kill_client=1s")
    sink.read(0, 6)
    sink.commit(6)
    sink.now_ms += 1500  # the machine is busy
    assert sink.run.next_step(sink.now_ns) is Step.WAIT
    assert all(sink.request() for _ in range(8))
    assert sink.wait() is Step.FEED
    assert sink.run.next_batch == range(6, 7)
    assert sink.run.destination.trigger is None
    sink.feed_next()
    sink.read(6, 7)
    sink.commit(7)
    assert sink.run.next_step(sink.now_ns + NS_PER_S) is Step.WAIT


def test_a_program_that_bypasses_the_proxy_is_not_judged():
    clean = clean_runs(has_destination=True)
    service = Service(clean, sample=0)
    service.join()
    service.work()
    assert "sent nothing to the proxy" in problem_of(service.run).what
