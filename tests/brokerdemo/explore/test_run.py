"""The decisions of a run and its evidence, for a simulated service that reads 12 orders and writes their invoices."""

import pytest

from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.explore.clean_runs import CleanRuns
from brokerdemo.explore.plan import Habits, Plan, instalments
from brokerdemo.explore.process_faults import Step
from brokerdemo.explore.run import Run
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.kafka.request_faults import Point
from tests.brokerdemo.judge.clients import MESSAGE_TOO_LARGE, Clients

ORDERS = [TopicRecord("orders", 0, offset, b"k", b"%d" % (100_001 + offset)) for offset in range(12)]
REJECTED, DROPPED, KILLED = "Produce:before:MESSAGE_TOO_LARGE", "Produce:after:drop", "Produce:before:kill_client"


class Service(Clients):
    """Plays both the program and the runner. A method that waits returns the first step that is not `WAIT`."""

    def __init__(self, clean, point=None, sample=None):
        super().__init__()
        self.clean = clean
        sizes = instalments(clean.plan, clean.habits, sample)
        self.run = Run(clean.plan, clean.habits, point and Point.parse(point), sizes, history=self.history)
        self.fed = 0
        self.feed_next()
        self.start()

    def feed_next(self):
        if indexes := self.run.next_instalment:
            self.feed(*(100_001 + index for index in indexes))
            self.run.fed(indexes, self.now_ns)
            self.fed = indexes.stop

    def start(self):
        if self.run.starts_ns:
            self.history.killed(self.now_ns)
        self.run.started(self.now_ns)
        self.now_ms += 1

    def wait(self):
        began_ms = self.now_ms
        while True:
            if self.run.needs_comparison(self.now_ns):
                self.compare()
            if (step := self.run.next_step(self.now_ns)) is not Step.WAIT:
                self.waited_s = round((self.now_ms - began_ms) / 1000)
                return step
            self.now_ms += 100

    def exit(self, code):
        return self.run.ended(code, self.now_ns)

    def bill(self, begin, end=None, *, skip=(), topic="invoices", commits=True):
        end = self.fed if end is None else end
        self.read(begin, end, connection=f"process {len(self.run.starts_ns)}")
        if values := [f"invoice {100_001 + offset}" for offset in range(begin, end) if offset not in skip]:
            self.write(topic, *values, key=None)
        if commits:
            self.commit(end)

    def work(self, begin=0, **how):
        """Process all input from an offset on, and wait for the end of the run."""
        while True:
            self.bill(begin, **how)
            begin = self.fed
            if self.wait() is Step.END:
                return
            self.feed_next()

    def compare(self):
        self.run.logs = self.read_logs()
        self.run.compare(self.clean.references, self.now_ns)

    def failures(self):
        self.compare()
        evidence = self.run.evidence(is_compared=not self.clean.doubt)
        return evidence.failures or evidence.verdict


def clean_runs(work=Service.work, *, inputs=ORDERS, **plan):
    clean = CleanRuns(Plan(inputs=inputs, partitions=1, within_ns=15 * NS_PER_S, **plan))
    runs = []
    for sample in range(2):
        service = Service(clean, sample=sample)
        service.join()
        work(service)
        service.compare()
        assert clean.learn(service.run)
        runs.append(service.run)
    clean.add(*runs)
    return clean


def faulty(point, clean=None, **plan):
    """Return a service that has joined its group and triggered the fault."""
    service = Service(clean or clean_runs(**plan), point)
    service.join()
    service.strike(point)
    return service


def restart(service, offset):
    service.start()
    service.join(offset=offset)


# --- input


def test_every_run_gets_the_same_input_and_each_clean_run_another_split():
    def sizes(inputs, sample=None, **habits):
        return instalments(Plan(inputs=inputs, within_ns=0), Habits(**habits), sample)

    assert [sizes(ORDERS, sample) for sample in (0, 1, 2, 3, None)] == [[6, 12], [11, 12], [12], [1, 12], [6, 11, 12]]
    assert (sizes(ORDERS, is_finite=True), sizes(ORDERS[:1], 0), sizes([])) == ([12], [1], [])
    sorted_by_key = [order._replace(key=b"%d" % (order.offset // 3)) for order in ORDERS]
    assert sizes(sorted_by_key)[0] == 5, "a key must occur in both instalments"


def test_the_last_record_is_held_back_until_the_fault_was_triggered():
    service = Service(clean_runs(), DROPPED)
    service.join()
    service.bill(0)
    assert (service.wait(), service.run.next_instalment) == (Step.FEED, range(6, 11))
    service.strike(DROPPED)
    assert service.run.next_instalment == range(6, 12)


def test_a_program_that_starts_at_the_end_is_run_again_and_fed_once_it_fetches():
    clean = CleanRuns(Plan(inputs=ORDERS, partitions=1, within_ns=NS_PER_S))
    service = Service(clean, sample=0)
    service.read(6, 6)
    assert (service.wait(), service.waited_s, clean.learn(service.run)) == (Step.END, 0, False)
    assert clean.habits.starts_at_end


def test_a_batch_job_is_run_again_with_all_input_at_once():
    clean = CleanRuns(Plan(inputs=ORDERS, partitions=1, within_ns=NS_PER_S))
    service = Service(clean, sample=0)
    assert (service.exit(0), clean.learn(service.run)) == (Step.END, False)
    service = Service(clean, sample=0)
    assert (service.fed, service.exit(0), clean.learn(service.run)) == (12, Step.END, True)


# --- losses


def test_a_healthy_service_passes_as_soon_as_it_has_committed():
    service = faulty(DROPPED)
    service.work()
    assert (service.failures(), service.waited_s) == ("passed", 0)


def test_a_fault_that_was_not_triggered_proves_nothing():
    service = Service(clean_runs(), DROPPED)
    service.join()
    service.work()
    assert service.failures() == "not judged"


def test_a_dropped_batch_is_lost_once_a_later_commit_covers_it():
    service = faulty(REJECTED)
    service.bill(0, skip=range(6), commits=False)
    assert service.wait() is Step.FEED
    service.feed_next()
    service.work(6)
    assert (service.failures(), service.run.findings.gone) == (["lost"], ORDERS[:6])


def test_uncommitted_input_is_not_lost():
    service = faulty(REJECTED)
    service.work(skip=[1], commits=False)
    assert (service.failures(), service.waited_s) == (["stuck"], 15)


@pytest.mark.parametrize(("diverted", "verdict"), [([1, 2], "passed"), ([1], ["lost"]), ([1, 3], ["lost"])])
def test_a_rejected_record_may_go_to_a_dead_letter_topic(diverted, verdict):
    service = faulty(REJECTED)
    service.write("invoices", "invoice 100002", "invoice 100003", error=MESSAGE_TOO_LARGE)
    service.write("dead-letters", *(f"could not bill {100_001 + offset}" for offset in diverted))
    service.work(skip=[1, 2])
    assert service.failures() == verdict


def test_a_dead_letter_excuses_nothing_if_no_write_failed():
    service = faulty(DROPPED)
    service.write("errors", "could not bill 100002")
    service.work(skip=[1])
    assert service.failures() == ["lost"]


def test_a_dead_letter_that_names_no_record_is_not_judged():
    service = faulty(REJECTED)
    service.write("invoices", "invoice 100002", error=MESSAGE_TOO_LARGE)
    service.write("errors", "something failed")
    service.work(skip=[1])
    assert service.failures() == "not judged"


def test_an_acknowledged_write_that_is_gone_is_lost_even_under_a_check():
    service = faulty(DROPPED, has_check=True)
    service.write("audit", "seen", acks=1, stored=False)
    service.work()
    assert service.failures() == ["lost"]


@pytest.mark.parametrize(("once", "verdict"), [(True, ["twice"]), (False, "passed")])
def test_a_duplicate_fails_only_a_program_that_promises_exactly_once(once, verdict):
    service = faulty(DROPPED, once=once)
    service.bill(0, 1, commits=False)
    service.work()
    assert service.failures() == verdict


def test_a_failed_check_fails_the_run():
    service = faulty(DROPPED, has_check=True)
    service.work()
    service.run.check_failure = "a booking is missing"
    assert service.failures() == ["check"]


# --- stuck


def test_a_service_that_stops_working_after_its_last_commit_is_stuck():
    service = faulty(DROPPED)
    service.bill(0)
    service.feed_next()
    service.read(6, 12)  # its library still fetches
    assert (service.wait(), service.failures()) == (Step.END, ["stuck"])


def test_a_service_that_never_commits_again_is_stuck():
    service = faulty("OffsetCommit:before:expel")
    service.work(commits=False)
    assert service.failures() == ["stuck"]


def test_a_service_that_misses_a_commit_but_goes_on_passes():
    service = faulty("OffsetCommit:before:expel")
    service.feed_next()
    service.bill(0, 11)
    service.work(11, commits=False)
    assert (service.failures(), service.waited_s) == ("passed", 2)


def test_the_last_input_comes_after_an_error_that_persists():
    service = faulty("OffsetCommit:before:NOT_COORDINATOR=4s")
    service.bill(0, commits=False)
    assert (service.wait(), service.waited_s) == (Step.FEED, 4)


def test_a_service_that_has_just_rejoined_is_not_stuck():
    service = faulty("JoinGroup:after:drop")
    service.ask("JoinGroup", asked_ns=0, session_timeout_ms=45_000, correlation_id=99)
    service.now_ms += 45_000
    assert service.run.next_step(service.now_ns) is Step.WAIT
    service.step("join", correlation_id=99)
    service.now_ms += 5000
    assert service.run.next_step(service.now_ns) is Step.WAIT
    service.work()
    assert service.failures() == "passed"


def test_a_rebalance_that_never_ends_is_stuck():
    service = faulty("JoinGroup:after:drop")
    service.feed_next()
    service.ask("JoinGroup", asked_ns=0, session_timeout_ms=45_000)
    assert (service.wait(), service.waited_s, service.failures()) == (Step.END, 60, ["stuck"])


def test_a_service_that_keeps_writing_without_finishing_is_stuck():
    service = faulty(DROPPED)
    service.feed_next()
    while service.run.next_step(service.now_ns) is Step.WAIT:
        service.now_ms += 5000
        service.write("heartbeats", "alive")
    assert service.failures() == ["stuck"]


def slow(service, begin=0):
    """Start in 40 s, and commit every 30 s."""
    service.now_ms += 40_000
    while True:
        assert service.run.next_step(service.now_ns) is not Step.END
        service.bill(begin, commits=False)
        service.run.next_step(service.now_ns)
        service.now_ms += 30_000
        assert service.run.next_step(service.now_ns) is not Step.END
        service.commit(begin := service.fed)
        if service.wait() is Step.END:
            return
        service.feed_next()


def test_the_time_limits_come_from_the_clean_runs():
    clean = clean_runs(slow)
    assert [round(t_ns / NS_PER_S) for t_ns in (clean.habits.startup_ns, clean.habits.pause_ns)] == [40, 30]
    service = faulty("OffsetCommit:after:drop", clean)
    slow(service)
    assert service.failures() == "passed"


def test_a_service_that_keeps_its_offsets_elsewhere_is_judged_when_it_is_idle():
    clean = clean_runs(lambda service: service.work(commits=False))
    for skip, verdict in (((), "passed"), ([11], ["lost"])):
        service = faulty(DROPPED, clean)
        service.work(skip=skip, commits=False)
        assert service.failures() == verdict


# --- crashes


def test_the_program_is_killed_after_the_delay_of_the_point_and_restarted():
    service = faulty(f"{KILLED}=2s")
    assert (service.wait(), service.waited_s, service.exit(-9)) == (Step.KILL, 2, Step.RESTART)
    restart(service, 0)
    service.work()
    assert service.failures() == "passed"


@pytest.mark.parametrize("code", [0, 1])
@pytest.mark.parametrize(("point", "verdict"), [(REJECTED, "passed"), (KILLED, "passed"), (DROPPED, ["crashed"])])
def test_a_service_may_exit_only_at_a_fault_that_retries_do_not_overcome(point, verdict, code):
    service = faulty(point)
    assert service.exit(code) is Step.RESTART
    restart(service, 0)
    service.work()
    assert service.failures() == verdict


@pytest.mark.parametrize("inputs", [ORDERS, []])
def test_a_crash_after_a_restart_is_a_failure(inputs):
    clean = clean_runs() if inputs else clean_runs(produce, inputs=[])
    service = faulty(KILLED, clean)
    assert (service.wait(), service.exit(-9)) == (Step.KILL, Step.RESTART)
    service.start()
    assert (service.exit(1), service.failures()) == (Step.END, ["crashed"])


def produce(service, numbers=range(12)):
    service.write("payments", *(f"payment-{number}" for number in numbers), key=None)
    assert service.exit(0) is Step.END


@pytest.mark.parametrize(("numbers", "verdict"), [(range(12), "passed"), (range(11), ["lost"])])
def test_a_program_without_input_starts_from_scratch_and_must_write_everything(numbers, verdict):
    service = faulty(REJECTED, clean_runs(produce, inputs=[], once=True))
    service.write("payments", "payment-0", key=None)
    assert service.exit(1) is Step.RESTART
    service.start()
    produce(service, numbers)
    assert service.failures() == verdict


# --- the clean runs


def test_clean_runs_that_disagree_on_which_inputs_have_an_output_allow_no_pass():
    skips = iter([(), range(12)])
    assert "disagree" in clean_runs(lambda service: service.work(skip=next(skips))).doubt


@pytest.mark.parametrize(("has_check", "is_judged"), [(False, False), (True, True)])
def test_an_internal_topic_is_no_substitute_for_an_output(has_check, is_judged):
    clean = clean_runs(lambda service: service.work(topic="count-repartition"), has_check=has_check)
    assert (not clean.doubt) is is_judged


def test_a_clean_run_waits_for_the_records_that_the_program_wrote_to_itself():
    service = Service(CleanRuns(Plan(inputs=ORDERS, partitions=1, within_ns=NS_PER_S)), sample=2)
    service.join()
    service.ask("OffsetFetch", positions=[{"group": "billing", "topic": "stage", "partition": 0, "offset": -1}])
    service.bill(0, topic="stage")
    assert service.run.next_step(service.now_ns + 2000 * NS_PER_MS) is Step.WAIT
    service.ask("OffsetCommit", group="billing", committed=[{"topic": "stage", "partition": 0, "offset": 12}])
    assert (service.wait(), service.waited_s) == (Step.END, 0)
