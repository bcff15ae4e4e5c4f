"""How the ZooKeeper side of a run enters its decisions and its evidence, without a server."""

from unittest.mock import Mock

import pytest

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.testing.explore.planning.plan import FIRST, Baseline, Plan
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.explore.verdicts.clean_run_problems import problem_of
from brokerdemo.testing.explore.verdicts.clean_runs import CHECK_CANNOT_FAIL, CleanRuns
from brokerdemo.testing.explore.verdicts.evidence import evidence_of, may_depend_on_timing
from brokerdemo.testing.explore.zookeeper.observations import ZooKeeperBaseline
from brokerdemo.testing.explore.zookeeper.ownership import Ownership, UsualOwnership
from brokerdemo.testing.explore.zookeeper.tree import TreeReference, Znode
from brokerdemo.testing.harness.zookeeper.history import Call, Operation
from tests.brokerdemo.testing.explore.simulated_service import DROPPED, Service, clean_runs, faulty, healthy, produce
from tests.brokerdemo.testing.explore.zookeeper_runs import tree
from tests.tables import case, cases

KNOWN = ZooKeeperBaseline(is_known=True)
CONFIG = Znode("/config", "on")


def using_zookeeper(service):
    service.run.zookeeper.baseline = KNOWN
    service.run.zookeeper.starting_ns.clear()
    return service.run.zookeeper


@pytest.mark.parametrize(
    ("has_check", "ending", "verdict"),
    [(False, "", ["changed"]), (True, "", "passed"), (False, "hang", ["stuck"]), (False, "crash", ["crashed"])],
)
def test_a_missing_znode_counts_unless_a_check_or_another_failure_decides(has_check, ending, verdict):
    service = faulty(DROPPED, has_check=has_check)
    using_zookeeper(service).reference = TreeReference([[CONFIG], [CONFIG]], 1)
    if ending == "crash":
        service.exit(1)
        service.run.check_failure = "it is incomplete"
    service.work(commits=not ending)
    assert service.failures() == verdict
    assert may_depend_on_timing(service.run) == (verdict == ["changed"])


def test_a_run_is_not_complete_before_its_fault():
    for point, is_complete in ((None, True), (DROPPED, False)):
        service = Service(healthy(), point, 0)
        service.work()
        service.compare()
        assert service.run.is_complete is is_complete


def test_wrong_records_and_wrong_znodes_add_up():
    service = faulty(DROPPED, once=True)
    using_zookeeper(service).reference = TreeReference([[CONFIG], [CONFIG]], 1)
    service.write("invoices", "sorry", "void 100001", key=None)
    service.work(skip=[0])
    service.compare()
    assert evidence_of(service.run, is_compared=True).changed == 3


@cases(
    case("before the fault", is_triggered=False, is_injecting=False, fed=11),
    case("during the fault", is_triggered=True, is_injecting=True, fed=11),
    case("after the fault", is_triggered=True, is_injecting=False, fed=12),
)
def test_the_last_input_is_held_back_until_a_zookeeper_fault_is_over(is_triggered, is_injecting, fed):
    service = Service(healthy(), DROPPED)
    zookeeper = using_zookeeper(service)
    zookeeper.point = Mock()
    zookeeper.fault.trigger = Mock() if is_triggered else None
    zookeeper.fault.is_injecting = is_injecting
    assert service.run.next_batch.stop == fed


def test_a_program_is_starting_and_not_idle_until_its_first_zookeeper_request():
    service = faulty(DROPPED)
    zookeeper = using_zookeeper(service)
    zookeeper.plan = Plan(within_ns=30 * NS_PER_S)
    zookeeper.started(FIRST, service.now_ns)
    service.feed_next()
    assert service.run.is_starting(service.now_ns)
    assert service.wait() is Step.END
    assert service.waited_s == 25


@pytest.mark.parametrize(("is_injecting", "seconds"), [(False, 15), (True, 240)])
def test_the_time_of_a_zookeeper_fault_is_not_idle_time(is_injecting, seconds):
    service = faulty(DROPPED)
    service.feed_next()
    using_zookeeper(service).fault.is_injecting = is_injecting
    assert service.wait() is Step.END
    assert service.waited_s == seconds
    assert service.run.is_stuck is True


@cases(
    case("nothing to do", point=DROPPED, may_have_settled=True),
    case("input is left", point=DROPPED, has_input=True, may_have_settled=False),
    case("a response is delayed", point="Produce:after:delay=3s", may_have_settled=False),
    has_input=False,
)
def test_the_zookeeper_side_does_not_settle_while_the_kafka_side_has_work_or_a_fault(
    point, has_input, may_have_settled
):
    service = faulty(point, healthy() if has_input else clean_runs(produce, inputs=()))
    zookeeper = using_zookeeper(service)
    service.run.next_step(now_ns := service.now_ns + 2 * NS_PER_S)
    assert zookeeper.may_have_settled(now_ns) is may_have_settled


def test_a_record_is_progress_and_without_input_the_zookeeper_side_decides_when_to_end():
    service = faulty(DROPPED, clean_runs(produce, inputs=()))
    assert service.run.next_step(service.now_ns) is Step.WAIT
    zookeeper = using_zookeeper(service)
    service.write("payments", "payment-0")
    written_ns = service.now_ns
    assert service.wait() is Step.INSPECT
    assert service.run.is_stuck is False
    assert zookeeper.progress_ns == {"record": written_ns}


@pytest.mark.parametrize(
    ("trees", "doubt"),
    [
        ([[CONFIG], [CONFIG]], ""),
        ([[CONFIG], []], "the clean runs disagree on the znodes /config; judge them with --check"),
        (
            [tree("/a", "/b", "/c", "/d"), []],
            "the clean runs disagree on the znodes /a, /b, /c and 1 more; judge them with --check",
        ),
        ([[], []], "it left no znode and wrote no record; judge its effects with --check"),
    ],
)
def test_a_program_without_records_is_judged_by_its_tree_and_gets_no_second_instance(trees, doubt):
    clean = CleanRuns(Plan(within_ns=NS_PER_S))
    assert clean.uses_kafka
    clean.zookeeper.baseline = KNOWN
    for znodes in trees:
        service = Service(clean, sample=0)
        service.run.zookeeper.tree = znodes
        clean.add(service.run)
    assert clean.doubt == doubt
    assert clean.uses_kafka is False
    assert "--instances" in clean.baseline.runs_alone


def test_a_check_that_passes_without_a_zookeeper_program_allows_no_pass():
    clean = CleanRuns(Plan(within_ns=NS_PER_S, has_check=True), baseline=Baseline(can_check_fail=False))
    clean.zookeeper.baseline = KNOWN
    clean.add(Service(clean, sample=0).run)
    assert clean.doubt == CHECK_CANNOT_FAIL
    assert f"the exploration can fail, but not pass: {CHECK_CANNOT_FAIL}" in clean.notes


def test_a_service_whose_check_fails_in_the_first_clean_run_is_run_again_for_longer():
    clean = CleanRuns(Plan(within_ns=NS_PER_S))
    service = Service(clean, sample=0)
    using_zookeeper(service)
    service.run.check_failure = "it is incomplete"
    assert clean.learn(service.run) is False
    assert clean.zookeeper.baseline.is_checked_late is True


def test_two_instances_get_no_third_and_the_crash_of_either_spoils_a_clean_run():
    clean = clean_runs(instances=2)
    service = Service(clean, sample=0)
    service.exit(7, "instance 2")
    assert "--instances" in clean.baseline.runs_alone
    assert "exit code 7" in problem_of(service.run).what


@pytest.mark.parametrize(
    ("requests", "locks"),
    [
        ([("a", "create", "/master", False), ("b", "create", "/master", False)], {"/master"}),
        ([("a", "create", "/lock/n-0000000001", True), ("b", "exists", "/lock/n-0000000001", False)], {"/lock/n-*"}),
        ([("a", "create", "/lock/n-0000000001", True), ("a", "delete", "/lock/n-0000000001", False)], {"/lock/n-*"}),
        ([("a", "create", "/workers/a", False), ("b", "create", "/workers/w-0000000001", True)], set()),
    ],
)
def test_a_lock_without_a_check_allows_no_pass_unlike_a_registration(requests, locks):
    ownership = Ownership()
    for instance, verb, path, is_sequential in requests:
        operation = Operation(verb, path, ephemeral=verb == "create", sequence=is_sequential)
        ownership.replied(Call(instance, ord(instance), [operation], ""), (), ())
    clean = CleanRuns(Plan(within_ns=NS_PER_S))
    clean.zookeeper.baseline = ZooKeeperBaseline(is_known=True, ownership=ownership.learned(UsualOwnership()))
    clean.zookeeper.tree = TreeReference([[CONFIG], [CONFIG]], 1, frozenset())
    assert clean.zookeeper.baseline.ownership.locks == locks
    assert ("judge it with --check" in clean.doubt) is bool(locks)
