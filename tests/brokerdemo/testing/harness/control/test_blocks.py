"""A block ends its fault however it is left, and a wait or a check fails without evidence. No cluster starts here."""

from contextlib import aclosing, asynccontextmanager, suppress
from types import SimpleNamespace

import pytest
import trio

from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.control.selected_request import NotStruck
from brokerdemo.testing.harness.observation import convergence
from brokerdemo.testing.harness.observation.convergence import Activity
from brokerdemo.testing.harness.observation.view import Fault, View
from brokerdemo.testing.harness.observation.waiting import NotInTime, NotRecovered, Obstacles, Waiter
from tests.brokerdemo.cli.conftest import FAULT, STATUS
from tests.brokerdemo.testing.harness.control.fake_supervisor import Supervisor


class Obliging(Supervisor):
    """Accepts every fault, and records the verbs that it has answered. No request triggers a request fault."""

    def __init__(self, tally):
        super().__init__()
        tally.touch()
        self.verbs = []
        self.replies |= {verb: {"faults": [FAULT]} for verb in ("pause", "resume", "inject", "heal")}
        self.replies |= {"on": {"fault": "r1", "tally": str(tally)}, "strikes": {"faults": []}}

    async def reply(self, verb, *callback, **arguments):
        reply = await super().reply(verb, *callback, **arguments)
        self.verbs.append(verb)
        return reply


@pytest.fixture
def supervisor(tmp_path):
    return Obliging(tmp_path / "tally")


@pytest.mark.parametrize("left_by", ["error", "cancellation"])
@pytest.mark.parametrize(
    ("block", "verb"), [("paused(1)", "resume"), ("cut(1)", "heal"), ("on('Produce').drop_reply()", "heal")]
)
async def test_a_block_ends_its_fault(block, verb, left_by, supervisor):
    with trio.CancelScope() as scope, suppress(KeyError):
        async with eval(f"cluster.{block}", {"cluster": Cluster(supervisor)}):
            if left_by == "error":
                raise KeyError
            scope.cancel()
            await trio.sleep_forever()
    assert verb in supervisor.verbs


async def test_a_request_fault_that_is_never_triggered_fails(supervisor):
    cluster = Cluster(supervisor)
    with pytest.raises(NotStruck, match="no client sent a request"):
        async with cluster.on("Produce").drop_reply() as fault:
            pass
    with pytest.raises(NotInTime, match="to strike"):
        await cluster.struck(fault)


@pytest.mark.parametrize(("wait", "other"), [("writable", "replicated"), ("replicated", "writable")])
async def test_a_moment_that_is_not_reached_fails_its_wait(wait, other, supervisor, monkeypatch, autojump_clock):
    monkeypatch.setattr("brokerdemo.testing.harness.observation.waiting.drawn", lambda _report: [])
    slow = FAULT | {"kind": "slow", "moments": {f"{wait}_ms": None, f"{other}_ms": 5, "outages": []}}
    supervisor.replies["timeline"], cluster = slow, Cluster(supervisor)
    await getattr(cluster, other)(Fault.of(slow, 0))
    with pytest.raises(NotRecovered, match="waited 2s for the moment when"):
        await getattr(cluster, wait)(Fault.of(slow, 0), within="2s")
    assert list(cluster.awaited) == [slow["fault"]]


async def test_heal_fails_if_the_cluster_does_not_become_steady(supervisor, autojump_clock):
    supervisor.replies["status"]["topics"][0]["partitions"][0]["leader"] = -1
    with pytest.raises(NotInTime, match="a leader for demo/0"):
        await Cluster(supervisor).heal(within="2s")


def test_a_new_broker_without_its_share_is_not_steady():
    status = STATUS | {"replica_moves_due": [{"broker": 4, "reason": "broker_joined"}]}
    assert View(status).not_steady() == ["broker 4 to get its share of the replicas"]


@pytest.mark.parametrize(
    ("work", "activity", "problem"),
    [
        (["broker 1 is being drained"], Activity([], 0), "being drained"),
        ([], Activity(["isr_changed"], 0), "1 events isr_changed"),
        ([], Activity([], 0.5), "a process uses 50% of a core"),
    ],
)
async def test_a_busy_cluster_has_not_converged(work, activity, problem, supervisor, monkeypatch, autojump_clock):
    async def observe(_cluster):
        await trio.sleep(1)
        return activity

    monkeypatch.setattr(convergence, "observe", observe)
    monkeypatch.setattr(convergence, "unfinished", lambda *_: work)
    with pytest.raises(AssertionError, match=problem):
        await convergence.converged(Cluster(supervisor), Activity([], 0.1), within_s=2)


async def test_a_wait_does_not_lose_an_event_that_arrives_as_it_looks_for_obstacles(autojump_clock):
    @asynccontextmanager
    async def request(call):
        async def answers():
            await trio.sleep(0.4 if trio.current_time() < 0.1 else 0)
            if call.arguments["since"] < 1:
                yield {"event": {"seq": 1}}
            await trio.sleep_forever()

        async with aclosing(answers()) as stream:
            yield stream
        await trio.sleep(0.2)  # closing the connection

    async def find(_left_ms):
        return ""

    waiter, obstacles = Waiter(SimpleNamespace(request=request)), Obstacles(find, grace_ms=10_000)
    assert await waiter.event(
        lambda event: True, names=[], since=0, within_ms=5_000, waited_for="it", obstacles=obstacles
    )
