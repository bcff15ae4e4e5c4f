"""Tests that `MasterWorker` assigns every task to one worker, including after workers join or die."""

import json

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

import coordination
from coordination.recipes.master_worker import MasterWorker, assign
from tests.coordination.recipes.steps import read_until
from tests.example_counts import at_most

names = st.lists(st.sampled_from("abcdefghijkl"), unique=True)


@given(names, st.lists(st.sampled_from("uvwxyz"), unique=True, min_size=1), st.lists(st.sampled_from("uvwxyz")))
@settings(max_examples=at_most(40))
def test_assignments_are_complete_even_and_sticky(tasks: list[str], workers: list[str], joined: list[str]) -> None:
    before = assign(tasks, workers, {})
    assert sorted(task for mine in before.values() for task in mine) == sorted(tasks)
    assert max(map(len, before.values())) - min(map(len, before.values())) <= 1
    assert assign(tasks, workers, before) == before
    after = assign(tasks, {*workers, *joined}, before)
    assert sorted(task for mine in after.values() for task in mine) == sorted(tasks)
    assert max(map(len, after.values())) - min(map(len, after.values())) <= 1


async def test_tasks_move_when_workers_join_and_die(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    async with MasterWorker(zk, path, "one:1") as one:
        for number in range(4):
            await one.submit(f"task-{number}", b"%d" % number)
        ones = one.assignments()
        assert await read_until(ones, 4) == {f"task-{number}": b"%d" % number for number in range(4)}
        assert (one.is_master, one.master, one.workers) == (True, "one:1", {one.name: "one:1"})
        async with MasterWorker(other, path, "two:2") as two:
            twos = await read_until(two.assignments(), 2)
            assert not twos.keys() & (await read_until(ones, 2)).keys()
            assert not two.is_master
            await two.finish("task-0")
            await coordination.close_session(other.hosts, other.session_id, other.session_password)
            assert len(await read_until(ones, 3)) == 3


async def test_the_next_candidate_becomes_master(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    async with MasterWorker(other, path, "two:2", candidate=False) as worker:
        mine = worker.assignments()
        async with MasterWorker(zk, path, "one:1", worker=False):
            await worker.submit("a")
            await read_until(mine, 1)
        async with MasterWorker(zk, path, "three:3", worker=False):
            await worker.submit("b")
            assert await read_until(mine, 2) == {"a": b"", "b": b""}


async def test_a_resubmitted_task_waits_for_its_own_assignment(zk: coordination.Client, path: str) -> None:
    async with MasterWorker(zk, path, "one:1", candidate=False) as worker:
        mine = worker.assignments()
        async with MasterWorker(zk, path, "master:1", worker=False):
            await worker.submit("job", b"first")
            await read_until(mine, 1)
        await worker.finish("job")
        await worker.submit("job", b"second")
        # Once the worker has seen a later change, it has also seen the task. No master has assigned it yet.
        async with MasterWorker(zk, path, "two:2", candidate=False):
            with trio.fail_after(20):
                while len(worker.workers) < 2:
                    await zk.sync(path)
        assert await anext(worker.assignments()) == {}
        async with MasterWorker(zk, path, "master:2", worker=False):
            assert [await anext(mine), await anext(mine)] == [{}, {"job": b"second"}]


async def test_assignments_that_have_only_names_stay_in_force(zk: coordination.Client, path: str) -> None:
    async with MasterWorker(zk, path, "one:1", candidate=False, name="one") as worker:
        await worker.submit("job")
        await zk.create(f"{path}/assignments", json.dumps({"one": ["job"]}).encode())
        assert await read_until(worker.assignments(), 1) == {"job": b""}


async def test_a_second_worker_with_the_same_name_waits_for_the_first(
    zk: coordination.Client, other: coordination.Client, path: str, monkeypatch
) -> None:
    is_waiting, tasks = trio.Event(), []
    wait_for_change = other.wait_for_change
    monkeypatch.setattr(other, "wait_for_change", lambda path: is_waiting.set() or wait_for_change(path))

    async def follow() -> None:
        async with MasterWorker(other, path, "two:2", name="resizer") as second:
            tasks.append((await read_until(second.assignments(), 1), second.workers))

    async with trio.open_nursery() as nursery, MasterWorker(zk, path, "one:1", name="resizer") as first:
        nursery.start_soon(follow)
        await is_waiting.wait()
        await first.submit("job")
        await read_until(first.assignments(), 1)
        assert (first.workers, tasks) == ({"resizer": "one:1"}, [])
    assert tasks == [({"job": b""}, {"resizer": "two:2"})]


@pytest.mark.parametrize("name", ["", "a/b", ".."])
async def test_a_name_must_be_that_of_a_znode(zk: coordination.Client, name: str) -> None:
    with pytest.raises(coordination.BadArgumentsError):
        MasterWorker(zk, "/app", "one:1", name=name)


async def test_lost_replies(unlucky: coordination.Client, path: str) -> None:
    async with MasterWorker(unlucky, path, "one:1") as one:
        await one.submit("a")
        await read_until(one.assignments(), 1)
