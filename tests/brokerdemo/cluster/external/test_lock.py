"""One drill at a time on a cluster. The cluster is a fake, and each machine is a directory."""

import os

import pytest
import trio

from brokerdemo.cluster.external import drill_lock
from brokerdemo.cluster.external.machine_lock import OWNERS, MachineLock, as_owner
from brokerdemo.common.internal_topics import DRILL_GROUP, OFFSETS_TOPIC


@pytest.fixture
def with_groups(drill):
    """A cluster whose group coordinator is broker 1."""
    drill.kafka.add_topic(OFFSETS_TOPIC, [1, 2, 3])
    return drill


def in_background(nursery, function, *arguments, **keywords):
    """Start a coroutine function, and return an event that is set when it has returned."""
    done = trio.Event()

    async def run():
        await function(*arguments, **keywords)
        done.set()

    nursery.start_soon(run)
    return done


@pytest.mark.long
async def test_a_drill_waits_for_another_machine_even_if_that_kills_the_coordinator(
    with_groups, autojump_clock, nursery, tmp_path, capsys
):
    first, second = with_groups, with_groups.another()
    await first.begin(machine=tmp_path / "a")
    await first("kill", 1)
    has_begun = in_background(nursery, second.begin, machine=tmp_path / "b")
    await trio.sleep(60)
    await first("restart", 1)
    await trio.sleep(60)
    assert not has_begun.is_set()
    assert f"({first.owner.name}, since " in capsys.readouterr().err
    assert (await first("down"))["drill"]["lock"] == drill_lock.IN_CLUSTER
    with trio.fail_after(2):
        await has_begun.wait()
    await second("kill", 2)
    await second.leaves_it_healthy()
    assert (first.kafka.most_down, first.kafka.groups, list(tmp_path.glob("*/*.lock"))) == (1, {}, [])


@pytest.mark.long
async def test_one_of_two_drills_that_start_together_begins(with_groups, autojump_clock, nursery, tmp_path):
    begun = [in_background(nursery, with_groups.another().begin, machine=tmp_path / name) for name in "ab"]
    await trio.sleep(2 * drill_lock.COORDINATOR_WITHIN_S)
    assert sorted(event.is_set() for event in begun) == [False, True]


async def test_the_lock_ends_with_its_holder(with_groups, autojump_clock, tmp_path):
    await with_groups.begin(machine=tmp_path / "a")
    with_groups.kill_process()
    with trio.fail_after(drill_lock.SESSION_MS / 1000 + 2):
        await with_groups.another().begin(machine=tmp_path / "b")


async def test_a_holder_whose_session_has_expired_stops_no_broker(with_groups, autojump_clock, nursery, tmp_path):
    first, second = with_groups, with_groups.another()
    await first.begin(machine=tmp_path / "a")
    first.kafka.groups[DRILL_GROUP].member = None
    await second.begin(machine=tmp_path / "b")
    has_killed = in_background(nursery, first, "kill", 2)
    await trio.sleep(30)
    assert first.ran == []
    await second.cluster.leave()
    await has_killed.wait()


async def test_a_loading_coordinator_confirms_no_expired_session(with_groups, autojump_clock, nursery, tmp_path):
    drill, kafka = with_groups, with_groups.kafka
    await drill.begin(machine=tmp_path)
    kafka.groups[DRILL_GROUP].member = None
    kafka.is_loading_groups = True
    has_killed = in_background(nursery, drill, "kill", 2)
    await trio.sleep(5)  # simulated time, in which the lock is tried several times
    assert drill.ran == []
    kafka.is_loading_groups = False
    await has_killed.wait()
    assert kafka.groups[DRILL_GROUP].member is not None


async def test_a_stop_beside_the_runs_dead_coordinator_is_not_delayed(with_groups, autojump_clock, tmp_path):
    with_groups.kafka.voters = (101,)
    await with_groups.begin(machine=tmp_path)
    await with_groups("kill", 1)
    with trio.fail_after(2):
        await with_groups("kill", 2)


@pytest.mark.parametrize(
    ("obstacle", "why"),
    [
        ("no groups", "a group would create __consumer_offsets"),
        ("groups", "the client lacks Read on the group brokerdemo-drill"),
        ("join", "the client lacks Read on the group brokerdemo-drill"),
        ("no coordinator", "the group brokerdemo-drill cannot be used"),
    ],
)
async def test_without_the_group_a_drill_runs_and_says_so(drill, autojump_clock, tmp_path, capsys, obstacle, why):
    if obstacle != "no groups":
        drill.kafka.add_topic(OFFSETS_TOPIC, [1, 2, 3])
    if obstacle == "no coordinator":
        drill.kafka._coordinator = lambda: -1
    drill.kafka.denied.add(obstacle)
    await drill.begin(machine=tmp_path)
    with trio.fail_after(5):
        await drill("kill", 2)
    assert f"other drills are locked out only on this machine, because {why}" in capsys.readouterr().err
    assert await drill.warnings() == []
    assert why in (await drill("down"))["drill"]["lock"]


async def test_a_run_joins_the_group_once_the_cluster_has_groups(drill, autojump_clock, tmp_path):
    await drill.begin(machine=tmp_path)
    drill.kafka.add_topic(OFFSETS_TOPIC, [1, 2, 3])
    await trio.sleep(1)
    await drill("kill", 2)
    assert (await drill("down"))["drill"]["lock"] == drill_lock.IN_CLUSTER


@pytest.mark.long
async def test_a_test_waits_for_a_drill_and_has_a_group_only_after_a_stop(
    with_groups, autojump_clock, nursery, tmp_path
):
    tests, other = with_groups, with_groups.another()
    await tests.begin(machine=tmp_path / "a", locks_per_test=True)
    await other.begin(machine=tmp_path / "b")
    has_begun = in_background(nursery, tests, "drill_lock", held=True)
    await trio.sleep(30)
    assert not has_begun.is_set()
    await other.cluster.leave()
    await has_begun.wait()
    assert tests.kafka.groups == {}
    await tests("restart", 2)
    assert list(tests.kafka.groups) == [DRILL_GROUP]
    assert await tests.cluster.admin.groups() == [], "the cleanup after a test would delete it"
    await tests("drill_lock", held=False)
    await trio.sleep(10)
    assert tests.kafka.groups == {}


async def test_a_test_on_a_dedicated_cluster_sees_no_group_of_ours(with_groups, autojump_clock, tmp_path, capsys):
    await with_groups.begin(shared=False, machine=tmp_path, locks_per_test=True)
    await with_groups("drill_lock", held=True)
    await with_groups("restart", 2)
    assert with_groups.kafka.groups == {}
    assert "only on this machine, because with --brokers-dedicated" in capsys.readouterr().err


async def test_a_run_in_the_background_does_not_wait_for_its_test(tmp_path):
    orphan = 1 << 23  # no process has this pid, so it has no ancestors
    outer, inner = MachineLock(tmp_path, "outer", os.getpid()), MachineLock(tmp_path, "inner", orphan)
    await outer.acquire(["kafka:1"], pytest.fail)
    with as_owner():
        await inner.acquire(["kafka:1"], pytest.fail)
    assert OWNERS not in os.environ
    inner.release()
    outer.release()


async def test_a_run_without_its_environment_knows_its_test_by_the_process_group(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "getpgid", lambda pid: os.getpid())
    outer, inner = MachineLock(tmp_path, "outer", os.getpid()), MachineLock(tmp_path, "inner", 1 << 23)
    await outer.acquire(["kafka:1"], pytest.fail)
    await inner.acquire(["kafka:1"], pytest.fail)
    assert inner.enclosing == {"outer"}
    inner.release()
    outer.release()


async def test_runs_on_one_machine_exclude_each_other_if_they_share_a_broker(nursery, tmp_path):
    first, second, elsewhere = (MachineLock(tmp_path, name, 1 << pid) for pid, name in enumerate("abc", 23))
    holders, is_waiting = [], trio.Event()
    await first.acquire(["kafka:1", "kafka:2"], holders.append)
    await elsewhere.acquire(["kafka:4"], holders.append)
    has_it = in_background(nursery, second.acquire, ["kafka:2"], lambda who: holders.append(who) or is_waiting.set())
    await is_waiting.wait()
    assert (holders, second.is_held) == (["a"], False)
    first.release()
    await has_it.wait()
    second.release()
    elsewhere.release()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("outer_pid", [os.getpid, os.getppid])
async def test_a_run_does_not_wait_for_the_test_that_has_started_it(tmp_path, outer_pid):
    outer, inner = MachineLock(tmp_path, "outer", outer_pid()), MachineLock(tmp_path, "inner", os.getpid())
    await outer.acquire(["kafka:1"], pytest.fail)
    await inner.acquire(["kafka:1"], pytest.fail)
    assert inner.enclosing == {"outer"}
    inner.release()
    outer.release()
