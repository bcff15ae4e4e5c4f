"""The decisions of a run and its evidence, for a simulated service that reads 12 orders and writes their invoices."""

from dataclasses import replace

import pytest

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka.request_faults import Point
from brokerdemo.testing.explore.planning.plan import Baseline, GracePeriod, Kind, Plan, batch_ends
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.explore.verdicts.clean_run_problems import problem_of
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from brokerdemo.testing.explore.verdicts.evidence import may_depend_on_timing, surplus, twice
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reference import BY_CHECK, BY_CONTENT
from tests.brokerdemo.testing.explore.simulated_service import (
    DROPPED,
    KILLED,
    ORDERS,
    REJECTED,
    Service,
    clean_runs,
    faulty,
    healthy,
    produce,
    restart,
    slow,
    with_baseline,
)
from tests.brokerdemo.testing.judge.clients import MESSAGE_TOO_LARGE

# --- input


def test_every_run_gets_the_same_input_and_each_clean_run_another_split():
    def sizes(inputs, sample=None, **baseline):
        return batch_ends(Plan(inputs=inputs, within_ns=0), Baseline(**baseline), sample)

    assert [sizes(ORDERS, sample) for sample in (0, 1, 2, 3, None)] == [[6, 12], [11, 12], [12], [1, 12], [6, 11, 12]]
    assert sizes(ORDERS, kind=Kind.BATCH_JOB) == [12]
    assert sizes(ORDERS[:1], 0) == [1]
    assert sizes([]) == []
    sorted_by_key = [order._replace(key=b"%d" % (order.offset // 3)) for order in ORDERS]
    assert sizes([order._replace(key=b"%d" % max(1, order.offset)) for order in ORDERS[:6]])[0] == 1
    assert sizes(sorted_by_key)[0] == 5, "a key must occur in both input batches"


@pytest.mark.parametrize(("records", "repeated_at", "half"), [(40, 15, 15), (40, 25, 20), (11, 10, 10)])
def test_the_input_is_split_at_a_repeated_key_only_near_its_middle(records, repeated_at, half):
    inputs = [TopicRecord("orders", 0, at, b"%d" % (at - 1 if at == repeated_at else at)) for at in range(records)]
    assert Plan(inputs=inputs, within_ns=0).half == half


def test_the_last_record_is_held_back_until_the_fault_was_triggered():
    service = Service(healthy(), DROPPED)
    service.join()
    service.bill(0)
    assert service.wait() is Step.FEED
    assert service.run.next_batch == range(6, 11)
    service.trigger_fault(DROPPED)
    assert service.run.next_batch == range(6, 12)


def test_a_program_that_starts_at_the_end_is_run_again_and_fed_once_it_fetches():
    clean = CleanRuns(Plan(inputs=ORDERS, partitions=1, within_ns=NS_PER_S))
    service = Service(clean, sample=0)
    service.read(6, 6)
    assert service.wait() is Step.END
    assert service.waited_s == 0
    assert clean.learn(service.run) is False
    assert "starts at the end" in clean.notes[-1]
    service = Service(clean, sample=0)
    assert service.run.next_step(service.now_ns) is Step.WAIT
    service.read(6, 6)
    assert service.wait() is Step.FEED
    assert service.run.next_batch == range(6)


def test_a_batch_job_is_run_again_with_all_input_at_once():
    clean = CleanRuns(Plan(inputs=ORDERS, partitions=1, within_ns=NS_PER_S))
    service = Service(clean, sample=0)
    assert service.exit(0) is Step.END
    assert clean.learn(service.run) is False
    service = Service(clean, sample=0)
    assert service.fed == 12
    assert service.exit(0) is Step.END
    assert clean.learn(service.run) is True
    clean.add(service.run)
    assert "exits" in clean.baseline.runs_alone


@pytest.mark.parametrize(
    ("code", "kind", "is_possible"), [(0, Kind.SERVICE, True), (1, Kind.SERVICE, False), (0, Kind.BATCH_JOB, False)]
)
def test_a_service_that_exits_with_0_at_a_fault_may_be_a_batch_job(code, kind, is_possible):
    service = with_baseline(DROPPED, kind=kind)
    service.exit(code)
    assert service.run.may_be_batch_job is is_possible


def test_a_program_without_input_is_not_taken_for_a_batch_job():
    service = Service(CleanRuns(Plan(within_ns=0)), DROPPED)
    service.exit(0)
    assert len(service.run.crashes) == 1
    assert service.run.may_be_batch_job is False


def test_a_clean_run_gets_a_grace_period_to_see_whether_the_program_exits():
    service = Service(healthy(), sample=2)
    service.run.kafka.grace.period = GracePeriod(3 * NS_PER_S)
    service.work()
    assert service.waited_ms == 3000


@pytest.mark.parametrize(("committed", "step"), [(12, Step.END), (6, Step.START)])
def test_a_batch_job_that_leaves_input_after_a_fault_gets_a_second_run(committed, step):
    service = with_baseline(DROPPED, kind=Kind.BATCH_JOB)
    service.bill(0, committed)
    assert service.exit(0) == step
    assert service.run.crashes == []
    if step is Step.START:
        service.start()
        assert service.exit(0) is Step.END
        assert service.failures() == ["stuck"]


# --- losses


def test_a_healthy_service_passes_as_soon_as_it_has_committed():
    service = faulty(DROPPED)
    service.work()
    assert service.failures() == "passed"
    assert service.waited_s == 0


def test_a_fault_that_was_not_triggered_proves_nothing():
    service = Service(healthy(), DROPPED)
    service.join()
    service.work()
    assert service.failures() == "not judged"


def test_a_dropped_batch_is_lost_once_a_later_commit_covers_it():
    service = faulty(REJECTED)
    service.bill(0, skip=range(6), commits=False)
    assert service.wait() is Step.FEED
    service.feed_next()
    service.work(6)
    assert service.failures() == ["lost"]
    assert service.run.kafka.output.findings.gone == [*ORDERS[:6]]


def test_uncommitted_input_is_not_lost():
    service = faulty(REJECTED)
    service.work(skip=[1], commits=False)
    assert service.failures() == ["stuck"]
    assert service.waited_s == 15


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


@pytest.mark.parametrize("values", [[], ["sorry"] * 12])
def test_another_record_in_the_output_topic_itself_is_no_dead_letter(values):
    service = faulty(REJECTED)
    if values:
        service.write("invoices", "invoice 100002", error=MESSAGE_TOO_LARGE)
        service.write("invoices", *values, key=None)
    service.work(skip=range(12))
    assert service.failures() == ["lost"]


def test_a_dead_letter_that_names_no_record_is_not_judged():
    service = faulty(REJECTED)
    service.write("invoices", "invoice 100002", error=MESSAGE_TOO_LARGE)
    service.write("errors", "something failed")
    service.work(skip=[1])
    assert service.failures() == "not judged"
    service.run.kafka.plan = replace(service.run.plan, has_check=True)
    assert service.failures() == "passed"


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
    service.run.check_failure = "a booking is missing"
    assert service.wait() is Step.END
    assert service.failures() == ["stuck"]


def test_a_service_that_never_commits_again_is_stuck():
    service = faulty("OffsetCommit:before:expel")
    service.work(commits=False)
    assert service.failures() == ["stuck"]


def test_a_service_that_misses_a_commit_but_goes_on_passes():
    service = faulty("OffsetCommit:before:expel")
    service.feed_next()
    service.bill(0, 11)
    service.work(11, commits=False)
    assert service.failures() == "passed"
    assert service.waited_s == 2


def test_the_last_input_comes_after_an_error_that_persists():
    service = faulty("OffsetCommit:before:NOT_COORDINATOR=4s")
    service.bill(0, commits=False)
    assert service.wait() is Step.FEED
    assert service.waited_s == 4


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
    assert service.wait() is Step.END
    assert service.waited_s == 60
    assert service.failures() == ["stuck"]


def test_a_service_that_keeps_writing_without_finishing_is_stuck():
    service = faulty(DROPPED)
    service.feed_next()
    while service.run.next_step(service.now_ns) is Step.WAIT:
        service.now_ms += 5000
        service.write("heartbeats", "alive")
    assert service.failures() == ["stuck"]
    assert (service.now_ns - service.starts_ns[0]) // NS_PER_S == 240


def test_the_time_limits_come_from_the_healthy():
    clean = clean_runs(slow)
    assert [round(t_ns / NS_PER_S) for t_ns in (clean.baseline.startup_ns, clean.baseline.pause_ns)] == [40, 30]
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
    assert service.wait() is Step.KILL
    assert service.waited_s == 2
    assert service.exit(-9) is Step.START
    restart(service, 0)
    service.work()
    assert service.failures() == "passed"


@pytest.mark.parametrize("code", [0, 1])
@pytest.mark.parametrize(("point", "verdict"), [(REJECTED, "passed"), (KILLED, "passed"), (DROPPED, ["crashed"])])
def test_a_service_may_exit_only_at_a_fault_that_retries_do_not_overcome(point, verdict, code):
    service = faulty(point)
    assert service.run.next_step(service.now_ns) is Step.WAIT
    assert service.exit(code) is Step.START
    restart(service, 0)
    service.work()
    assert service.failures() == verdict


def test_a_program_that_exits_before_its_fault_is_killed_after_the_restart():
    service = with_baseline(KILLED, triggers=False, kind=Kind.BATCH_JOB)
    assert service.exit(0) is Step.START
    restart(service, 0)
    service.trigger_fault(KILLED)
    assert service.wait() is Step.KILL


@pytest.mark.parametrize("inputs", [ORDERS, []])
def test_a_crash_after_a_restart_is_a_failure(inputs):
    clean = healthy() if inputs else clean_runs(produce, inputs=())
    service = faulty(KILLED, clean)
    assert service.wait() is Step.KILL
    assert service.exit(-9) is Step.START
    service.start()
    assert service.exit(1) is Step.END
    assert service.failures() == ["crashed"]


@pytest.mark.parametrize(("point", "verdict"), [(DROPPED, ["twice"]), (KILLED, "passed")])
def test_a_program_without_input_may_repeat_records_only_if_it_was_killed(point, verdict):
    service = faulty(point, clean_runs(produce, inputs=(), once=True))
    produce(service, [0, *range(12)])
    assert service.failures() == verdict


@pytest.mark.parametrize(("numbers", "verdict"), [(range(12), "passed"), (range(11), ["lost"])])
def test_a_program_without_input_starts_from_scratch_and_must_write_everything(numbers, verdict):
    service = faulty(REJECTED, clean_runs(produce, inputs=(), once=True))
    service.write("payments", "payment-0", key=None)
    assert service.exit(1) is Step.START
    service.start()
    produce(service, numbers)
    assert service.failures() == verdict


# --- the clean runs


def run_that_wrote(clean, outputs):
    run = clean.new_run(None, 0)
    run.kafka.output.records = outputs
    return run


def test_clean_runs_that_disagree_on_which_inputs_have_an_output_allow_no_pass():
    skips = iter([(), range(12)])
    assert "disagree" in clean_runs(lambda service: service.work(skip=next(skips))).doubt


@pytest.mark.parametrize("skip", [[3], range(12)])
def test_a_check_does_not_excuse_a_further_clean_run_that_contradicts_the_earlier_ones(skip):
    clean = clean_runs(has_check=True)
    service = Service(clean, sample=2)
    service.work(skip=skip)
    service.compare()
    clean.add(service.run)
    assert clean.methods == {"invoices": ""}
    assert clean.doubt == "the clean runs disagree on the records of invoices"


@pytest.mark.parametrize(
    ("topic", "has_check", "doubt"),
    [
        ("stage", False, "it wrote only to topics of its own: stage"),
        ("store", False, "it wrote only to topics of its own: store"),
        ("price-changelog", False, ""),
        ("stage", True, ""),
    ],
)
def test_a_topic_that_the_program_reads_back_is_no_substitute_for_an_output(topic, has_check, doubt):
    def work(service):
        service.ask("ListOffsets", latest=[["store", 0]])
        service.ask("Fetch", fetched=[{"topic": "stage", "partition": 0, "offset": 0, "next_offset": 1}])
        service.work(topic=topic)

    assert clean_runs(work, has_check=has_check).doubt == doubt


@pytest.mark.parametrize(
    ("outputs", "declared", "doubt"),
    [
        ([dict.fromkeys("ab", ORDERS[:1]), {}], [], "the clean runs disagree on the records of a, b"),
        ([{}], ["b", "a"], "no clean run wrote to a, b; name each output with --writes"),
    ],
)
def test_a_doubt_names_all_of_its_topics(outputs, declared, doubt):
    clean = CleanRuns(Plan(topics=declared, within_ns=0))
    clean.add(*(run_that_wrote(clean, records) for records in outputs))
    assert clean.doubt == doubt


def test_a_declared_output_whose_records_were_all_aborted_is_missing():
    clean = CleanRuns(Plan(inputs=ORDERS, topics=["invoices"], within_ns=0))
    clean.add(run_that_wrote(clean, {"invoices": [], "audit": ORDERS}))
    assert clean.doubt.startswith("no clean run wrote to invoices;")


def test_a_clean_run_that_has_committed_waits_for_a_declared_output():
    service = Service(CleanRuns(Plan(inputs=ORDERS, topics=["invoices"], within_ns=NS_PER_S)), sample=2)
    service.bill(0, topic="audit")
    assert service.wait() is Step.END
    assert service.waited_s == 35


def test_a_program_that_writes_nothing_is_not_judged():
    assert clean_runs(lambda service: service.work(skip=range(12))).doubt == "it wrote no record"


@pytest.mark.parametrize(("later", "is_judged"), [((), False), (["started"], False), (["12 orders"], True)])
def test_what_a_program_writes_before_it_has_read_anything_is_no_output(later, is_judged):
    def work(service):
        service.write("status", "started", key=None)
        service.work(skip=range(12))
        for value in later:
            service.write("status", value, key=None)

    assert clean_runs(work).doubt == ("" if is_judged else "it wrote only to topics of its own: status")


def test_a_program_without_input_may_read_its_own_output():
    def work(service):
        service.ask("Fetch", fetched=[{"topic": "payments", "partition": 0, "offset": 0, "next_offset": 1}])
        produce(service)

    assert not clean_runs(work, inputs=()).doubt


def test_a_topic_that_lacks_the_id_field_is_left_to_the_check():
    def work(service):
        service.write("receipts", *(f'{{"order": {100_001 + offset}}}' for offset in range(12)))
        service.write("totals", "all")
        service.work()

    assert replace(clean_runs(work, has_check=True), id_field="order").references_for(ORDERS)[-1].method == BY_CHECK


def test_an_id_field_must_fit_one_of_the_output_topics():
    def work(service):
        service.write("receipts", *(f'{{"order": {100_001 + offset}}}' for offset in range(12)))
        service.work()

    clean = replace(clean_runs(work), id_field="order")
    other, fitting = clean.references_for(ORDERS)
    assert other.topic == "invoices"
    assert other.method == BY_CONTENT
    assert "'order'" in fitting.method
    with pytest.raises(ClusterError, match="--id-field: no JSON field 'odrer'") as error:
        replace(healthy(), id_field="odrer").references_for(ORDERS)
    assert error.value.code == Code.USAGE
    assert error.value.why == ""
    assert error.value.do == "leave it out"


@pytest.mark.parametrize(
    ("inputs", "events", "what", "advice"),
    [
        (ORDERS, "join exit", "the program ended with exit code 3", "last lines"),
        (ORDERS, "wait", "the program sent no request", "{bootstrap}"),
        (ORDERS, "wait", "the program sent no request", "still starting, give it more time with --within 120s"),
        (ORDERS, "connects wait", "the program was still starting", "--within 120s"),
        (ORDERS[:1], "join wait", "the program did not read all of orders", "--reads"),
        ((), "join wait", "the program did not end", "--reads"),
        (ORDERS, "join work check", "the check failed", "exit with 0"),
    ],
)
def test_a_clean_run_that_fails_is_an_error_that_says_what_to_do(inputs, events, what, advice):
    clean = CleanRuns(Plan(inputs=inputs, partitions=1, within_ns=NS_PER_S), baseline=Baseline(commits=False))
    service = Service(clean, sample=0)
    for event in events.split():
        if event == "connects":
            service.ask("FindCoordinator")
        elif event == "check":
            assert problem_of(service.run) is None
            service.run.check_failure = "one is missing"
        elif event == "exit":
            service.exit(3)
        else:
            getattr(service, event)()
    assert clean.learn(service.run)
    assert clean.baseline.commits is ("work" in events), "nothing is learned from a crash or a hang"
    error = problem_of(service.run)
    assert error.code == Code.SCENARIO_BROKEN
    assert error.what.startswith(what)
    assert advice in error.do
    assert "empty directory" in error.why
    assert error.why.startswith(service.run.check_failure or service.run.last_output or "it printed nothing")


def test_the_user_is_told_what_weakens_the_comparison():
    (idle,) = clean_runs(lambda service: service.work(commits=False)).notes
    assert "does not commit" in idle
    assert healthy().notes == []


def test_a_clean_run_waits_for_the_records_that_the_program_wrote_to_itself():
    service = Service(CleanRuns(Plan(inputs=ORDERS, partitions=1, within_ns=NS_PER_S)), sample=2)
    service.join()
    service.ask("OffsetFetch", positions=[{"group": "billing", "topic": "stage", "partition": 0, "offset": -1}])
    service.bill(0, topic="stage")
    assert service.run.next_step(service.now_ns + 2000 * NS_PER_MS) is Step.WAIT
    service.ask("OffsetCommit", group="billing", committed=[{"topic": "stage", "partition": 0, "offset": 12}])
    assert service.wait() is Step.END
    assert service.waited_s == 0


# --- order and odd input


def bill_in_order(service, offsets):
    service.feed_next()
    service.read(0, 12)
    service.write("invoices", *(f"invoice {100_001 + offset}" for offset in offsets), key=None)
    service.commit(12)


@pytest.mark.parametrize(
    ("ordered", "offsets", "verdict"),
    [
        (True, [1, 0, *range(2, 12)], ["reordered"]),
        (False, [1, 0, *range(2, 12)], "passed"),
        (True, [0, 1, 2, *range(1, 12)], "passed"),
    ],
)
def test_only_the_first_copies_must_be_in_order_and_only_if_the_program_promises_it(ordered, offsets, verdict):
    service = faulty(DROPPED, ordered=ordered)
    bill_in_order(service, offsets)
    assert service.failures() == verdict


def test_the_order_is_not_judged_if_no_key_has_two_records():
    inputs = tuple(order._replace(key=order.value) for order in ORDERS)
    assert [bool(clean_runs(inputs=inputs, ordered=ordered).doubt) for ordered in (False, True)] == [False, True]


@pytest.mark.parametrize(("once", "verdict"), [(False, "passed"), (True, ["changed"])])
def test_an_additional_record_fails_only_a_program_that_promises_exactly_once(once, verdict):
    service = faulty(DROPPED, once=once)
    service.write("invoices", "sorry", key=None)
    service.work()
    assert service.failures() == verdict
    assert len(surplus(service.run)) == once


@pytest.mark.parametrize(("commits", "verdict"), [(True, ["changed"]), (False, ["stuck"])])
def test_a_wrong_value_counts_only_in_a_finished_run(commits, verdict):
    service = faulty(DROPPED)
    service.write("invoices", "void 100001", key=None)
    service.work(skip=[0], commits=commits)
    assert service.failures() == verdict
    assert may_depend_on_timing(service.run) == commits


def test_a_restart_is_no_excuse_for_duplicates_if_the_program_has_input():
    service = faulty(KILLED, once=True)
    service.bill(0, commits=False)
    assert service.wait() is Step.KILL
    assert service.exit(-9) is Step.START
    restart(service, 0)
    service.work()
    assert service.failures() == ["twice"]
    assert twice(service.run) == [*ORDERS[:6]]


def test_a_dead_letter_is_no_additional_record():
    def work(service):
        service.write("errors", "could not bill 100012", key=None)
        service.work(skip=[11])

    service = faulty(REJECTED, clean_runs(work, once=True))
    service.write("invoices", "invoice 100002", error=MESSAGE_TOO_LARGE)
    service.write("errors", "could not bill 100002", "could not bill 100012", key=None)
    service.work(skip=[1, 11])
    assert service.failures() == "passed"


@pytest.mark.parametrize(
    ("point", "offsets"),
    [
        (None, [0, 0, 1, 1, 2, 2, 3, 3, 4, 4, 5, 5]),
        (DROPPED, [0, 0, 1, 1, 2, 2, 3, 3, 4, 4, 5, 5]),
        ("Input:before:null_value", [0, 0, 1, 2, 2, 3, 3, 4, 4, 5, 5, 6]),
        ("Input:before:aborted_transaction", [0, 0, 1, 3, 2, 4, 3, 5, 4, 6, 5, 7]),
    ],
)
def test_odd_input_moves_the_later_records_of_its_partition(point, offsets):
    inputs = [order._replace(partition=order.offset % 2, offset=order.offset // 2) for order in ORDERS]
    plan = Plan(inputs=inputs, within_ns=0).with_odd_input(point and Point.parse(point))
    assert [record.offset for record in plan.inputs] == offsets


@pytest.mark.parametrize(
    ("action", "once", "extra", "skip", "verdict"),
    [
        ("null_value", True, ["invoice None", "invoice 100001"], (), "passed"),
        ("null_value", False, [], [4], ["lost"]),
        ("aborted_transaction", False, [], (), "passed"),
        ("aborted_transaction", False, ["invoice 100013"], (), ["changed"]),
        ("offset_gap", True, ["invoice 100001"], (), ["twice"]),
        ("offset_gap", False, ["invoice 100005 at offset 5"], [4], "passed"),
    ],
)
def test_odd_input_may_have_any_output_unless_it_was_aborted(action, once, extra, skip, verdict):
    service = Service(healthy(once=once), f"Input:before:{action}")
    service.run.kafka.plan = service.clean.plan  # the simulation feeds no odd record
    service.join()
    for value in extra:
        service.write("invoices", value, key=None)
    service.work(skip=skip)
    assert service.failures() == verdict
    assert may_depend_on_timing(service.run) == (verdict == ["changed"])
