"""`brokers`, `brokers.aio` and a scenario's `Cluster` have the same methods, also under asyncio."""

import asyncio
import inspect
import threading
import warnings
from pathlib import Path

import pytest

from brokerdemo.errors import ClusterError
from brokerdemo.harness.waiting import wants_view
from brokerdemo.scenario import Brokers, Cluster, NotInTime, runner, scenario

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s", topics={})

ONLY_IN_SCENARIOS = {"metric", "place"}
CALLED_BY_THE_PLUGIN = {"begin_test", "clean_up", "explain", "keep"}
ATTRIBUTE_OF_CLUSTER = {"view"}


def public(kind):
    return {name for name in dir(kind) if not name.startswith("_")}


def test_brokers_and_cluster_have_the_same_members_and_parameters():
    names = public(Cluster) - ONLY_IN_SCENARIOS
    assert public(Brokers) - CALLED_BY_THE_PLUGIN - ATTRIBUTE_OF_CLUSTER == names

    def parameters(kind):
        methods = {name: getattr(kind, name) for name in names if inspect.isfunction(getattr(kind, name))}
        return {name: inspect.signature(method).parameters for name, method in methods.items()}

    assert parameters(Brokers) == parameters(Cluster)


async def use_every_kind_of_member(cluster):
    topic = await cluster.topic("orders", partitions=1)
    change = await cluster.configure(f"topic:{topic}", {"max.message.bytes": "2000"})
    assert sorted(change.applied_ms) == [1, 2, 3]
    assert await cluster.config.get(f"topic:{topic}") == {"max.message.bytes": "2000"}
    assert cluster.secure_settings == {"bootstrap.servers": cluster.bootstrap}
    async with cluster.watch() as seen, cluster.slow(1, 2, "1ms") as fault:
        assert fault.kind == "slow"
    assert seen.written == 0
    with pytest.raises(AssertionError, match="did not strike"):
        async with cluster.on("Produce", topic=topic).drop_reply():
            pass
    with pytest.raises(ClusterError, match="is not a target"):
        await cluster.kill("contoller")


async def test_aio_works_under_trio(brokers):
    await use_every_kind_of_member(brokers.aio)


def test_aio_works_under_asyncio(brokers):
    asyncio.run(use_every_kind_of_member(brokers.aio))


def test_a_scenario_has_the_methods_of_the_fixture(tmp_path: Path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))
    declared = scenario(brokers=3, session_timeout="8s", topics={})(use_every_kind_of_member)
    assert runner.run(declared, runner.RunOptions()).trouble is None


def test_aio_until_lets_other_tasks_of_the_asyncio_loop_run(brokers):
    async def main():
        asked, served = asyncio.Event(), asyncio.Event()

        async def service():
            await asked.wait()
            served.set()

        async def is_served():
            assert threading.current_thread() is caller
            asked.set()
            return served.is_set()

        await asyncio.gather(service(), brokers.aio.until(is_served, within="60s"))
        assert served.is_set()
        with pytest.raises(NotInTime, match="waited 200ms for the moon"):
            await brokers.aio.until(lambda: False, "the moon", within="200ms")
        with pytest.raises(NotInTime, match=r"blocked the asyncio loop .* await brokers\.aio\.until"):
            brokers.until(lambda: False, within="1ms")
        with pytest.raises(TypeError, match="the condition is async"):
            brokers.until(is_served)

    caller = threading.current_thread()
    asyncio.run(main())


def test_cancelling_an_asyncio_task_ends_its_call(brokers):
    async def main():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(brokers.aio.event("mark", within="10m", label="never"), 0.1)

    asyncio.run(main())
    brokers.until(lambda: not any(one.name.startswith("brokers.aio") for one in threading.enumerate()), within="60s")


@pytest.mark.parametrize("action", ["always", "error"])
def test_configure_warns_once_about_a_misspelt_setting_and_returns_the_rejections(brokers, recwarn, action):
    warnings.simplefilter(action)
    change = brokers.configure("cluster", {"min.insync.replica": "3"})
    assert [one["key"] for one in change.rejected] == ["min.insync.replica"] * 3
    (warning,) = recwarn
    assert "min.insync.replica=3" in str(warning.message)


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        (lambda view: True, True),
        (lambda view=None: True, True),
        (lambda state=None: True, True),
        (lambda *args: True, True),
        (lambda: True, False),
        (lambda count=3: True, False),
        (lambda *, view=None: True, False),
        (threading.Event().wait, False),
        ([].copy, False),
    ],
)
def test_which_conditions_get_the_view(condition, expected):
    assert wants_view(condition) is expected
