"""The control experiments on the clean runs, with a simulated service, and how runs share the machine."""

from types import SimpleNamespace

import pytest
import trio
import trio.testing

from brokerdemo.common.errors import ClusterError
from brokerdemo.testing.explore.reports import report
from brokerdemo.testing.explore.scheduling.capacity import Load, affordable_jobs, free_bytes, waiting_jobs
from brokerdemo.testing.explore.scheduling.runner_pool import Turns
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.explore.verdicts.clean_runs import CHECK_CANNOT_FAIL
from brokerdemo.testing.harness.zookeeper.history import Call, Operation
from tests.brokerdemo.testing.explore.simulated_pool import calibrated, sink
from tests.brokerdemo.testing.explore.simulated_service import Service, healthy
from tests.tables import case, cases


def delaying(seconds, *, heartbeat=False):
    """Return a service that writes the invoices of the last two orders that long after it has committed them."""

    def work(service):
        service.bill(0, skip=[10, 11])
        while service.run.next_batch:
            begin = service.fed
            service.feed_next()
            service.bill(begin, skip=[10, 11])
        for tick in range(1000):
            if service.run.next_step(service.now_ns) is Step.END:
                return
            service.now_ms += 100
            if tick == seconds * 10:
                service.write("invoices", "invoice 100011", "invoice 100012", key=None)
            if heartbeat and tick % 20 == 19:
                service.write("heartbeats", f"beat {tick}")

    return work


@pytest.mark.parametrize(
    ("work", "lingered", "counts"),
    [
        (Service.work, [0, 0], "12 inputs, 12 with an output"),
        (delaying(8), [0, 0, 15, 13, 13], "12 inputs, 12 with an output"),
        (delaying(99), [0, 0, 15], "12 inputs, 10 with an output"),
        (delaying(99, heartbeat=True), [0, 0, 15], "12 inputs, 10 with an output"),
    ],
)
async def test_a_clean_run_waits_for_inputs_without_an_output_and_later_ones_use_the_delay(work, lingered, counts):
    exploration, pool = await calibrated(work)
    assert pool.lingered == lingered
    assert f"clean run  {counts}" in report.conclusion(exploration)


@pytest.mark.parametrize("control_fails", [False, True])
@pytest.mark.parametrize("work", [sink, Service.work])
async def test_a_check_is_evidence_only_if_it_fails_without_the_program(work, control_fails):
    exploration, pool = await calibrated(work, control_fails=control_fails, has_check=True)
    conclusion = "\n".join(report.conclusion(exploration))
    assert pool.controls == 1
    assert exploration.clean.doubt == ("" if control_fails else CHECK_CANNOT_FAIL)
    assert ("--check verifies" in conclusion) == control_fails
    assert ("showed nothing" in conclusion) == (not control_fails)


def stores_after(seconds):
    def work(service):
        sink(service)
        service.run.check_failure = "no rows" if service.waited_s < seconds else ""

    return work


async def test_a_clean_run_whose_check_fails_is_repeated_with_a_long_wait():
    exploration, pool = await calibrated(stores_after(3), has_check=True)
    assert pool.lingered == [0, 15, 0, 6, 6]
    assert "waited     6 s before the check, as it failed after less" in report.conclusion(exploration)
    with pytest.raises(ClusterError, match="idle for 15 s, and --within allows more"):
        await calibrated(stores_after(99), has_check=True)


async def test_a_check_that_fails_in_one_clean_run_by_chance_is_not_excused():
    delays_s = iter([99])
    with pytest.raises(ClusterError, match="the check failed without any fault"):
        await calibrated(lambda service: stores_after(next(delays_s, 0))(service), has_check=True)


@pytest.mark.parametrize(("work", "is_listed"), [(sink, True), (Service.work, False)])
async def test_an_option_that_cannot_be_applied_is_listed_as_not_tried(work, is_listed):
    exploration, _ = await calibrated(work, has_check=True, once=True)
    assert any("--once" in item for item in report.as_json(exploration)["not_tried"]) is is_listed


def needs_its_own_zookeeper(service):
    if service.gets_zookeeper_variable:
        service.run.zookeeper.history.sent(Call("instance 1", 1, [Operation("get", "/config")], "NoNode"))
        service.exit(1)
    else:
        service.work()


async def test_a_program_that_fails_with_our_empty_tree_runs_without_the_variable(monkeypatch):
    monkeypatch.delenv("ZOOKEEPER_CONNECT", raising=False)
    exploration, pool = await calibrated(needs_its_own_zookeeper)
    assert pool.subject.gets_zookeeper_variable is False
    assert "$ZOOKEEPER_CONNECT" in exploration.notes[0]
    with pytest.raises(ClusterError, match="exit code 1"):
        await calibrated(needs_its_own_zookeeper, command="app {zookeeper}")
    monkeypatch.setenv("ZOOKEEPER_CONNECT", "inherited")
    with pytest.raises(ClusterError, match="exit code 1"):
        await calibrated(needs_its_own_zookeeper)


async def test_a_run_that_confirms_a_timeout_is_alone():
    turns, log, runs = Turns(), [], {name: healthy().new_run(None, 0) for name in "abcd"}
    ends = SimpleNamespace(**{name: trio.Event() for name in runs})

    async def take(name):
        async with turns.alone() if name == "c" else turns.together(runs[name]):
            log.append(name)
            await getattr(ends, name).wait()

    async with trio.open_nursery() as nursery:
        for name in runs:
            nursery.start_soon(take, name)
            await trio.testing.wait_all_tasks_blocked()
        for name in runs:
            log.append(f"end {name}")
            getattr(ends, name).set()
            await trio.testing.wait_all_tasks_blocked()
    assert log == ["a", "b", "end a", "end b", "c", "end c", "d", "end d"]
    assert [run.was_alone for run in runs.values()] == [False, False, True, True]


@pytest.mark.parametrize(
    ("cores_per_run", "load", "jobs"), [(0.25, 0.5, 8), (0.9, 0.5, 2), (0.25, 4, 2), (0.05, 15, 1)]
)
def test_the_number_of_parallel_runs_follows_from_their_cpu_time_and_the_load(cores_per_run, load, jobs):
    assert affordable_jobs(cores_per_run, 2, load) == jobs


@cases(
    case("two cores", jobs=20),
    case("more cores than one judge can use", cores_per_run=0.5, cores=64, jobs=9),
    case("almost no CPU time", cores_per_run=0.01, jobs=32),
    case("a shared machine", load=4, jobs=5),
    case("a large program", program_mib=872, jobs=8),
    case("no free memory", free_mib=0, jobs=0),
    cores_per_run=0.15,
    cores=2,
    load=0.5,
    program_mib=30,
    free_mib=16_000,
)
def test_runs_that_wait_are_limited_by_cpu_time_and_memory(cores_per_run, cores, load, program_mib, free_mib, jobs):
    assert waiting_jobs(cores_per_run, cores, load, program_mib << 20, free_mib << 20) == jobs


@pytest.mark.parametrize(("limit", "free"), [("max", 8192), ("5000", 4000), (None, 8192)])
def test_the_free_memory_is_that_of_the_container(monkeypatch, tmp_path, limit, free):
    monkeypatch.setattr("psutil.virtual_memory", lambda: SimpleNamespace(available=8192))
    files = {"sys/fs/cgroup/memory.max": limit, "sys/fs/cgroup/memory.current": 1000}
    for name, content in files.items() if limit else ():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")
    assert free_bytes(tmp_path) == free


@pytest.mark.parametrize(
    ("average", "runnable", "per_core"), [(12, [1, 5], 1), (12, [13], 6), (2, [13], 1), (12, [], 6)]
)
def test_the_load_average_counts_only_while_its_threads_are_there(monkeypatch, tmp_path, average, runnable, per_core):
    monkeypatch.setattr("os.getloadavg", lambda: (average, 0, 0))
    monkeypatch.setattr("os.cpu_count", lambda: 2)
    load = Load(tmp_path)
    load.sample()  # without /proc
    (tmp_path / "proc").mkdir()
    for threads in runnable:
        (tmp_path / "proc/loadavg").write_text(f"{average}.00 4.17 3.89 {threads}/118 9249\n")
        load.sample()
    assert load.per_core == per_core
