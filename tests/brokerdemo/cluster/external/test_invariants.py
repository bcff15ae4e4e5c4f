"""Random drills with unreliable commands keep the invariants of `reconciler.py` and `guards.py`.

The supervisor's real code runs against the fake cluster, whose true state judges each command when it begins.
The run's process may be killed at any moment, and the next drill may then begin at once. A second drill may also start
on another machine. On a shared cluster, other people's topics keep their settings, and no stop goes on blocking them.
"""

import re
from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import trio
import trio.testing
from hypothesis import given, note, settings
from hypothesis import strategies as st

from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.external import brokers, notices, observer
from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.cluster.external.external_cluster import ExternalCluster
from brokerdemo.cluster.external.reconciler import CommandTimedOut
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from tests.brokerdemo.cluster.external.drill import Drill
from tests.example_counts import at_most

WORKING = ["blocks", "returns early", "background", "late"]
BROKEN = ["fails", "acts and fails", "times out", "does nothing", "hits another", "hits both"]
BROKER = st.integers(1, 3)
MOMENT_S = st.sampled_from([0, 0.3, 0.7, 1.5, 4, 12])
UNSEEN_S = 0.7
"""No client can notice what happens between its last request and its command. Polls are ten times slower here."""
BLOCKS_FOR_S = 2
"""How long a run may leave its broker alone after the crash of another one has blocked `payments`."""


@dataclass
class Step:
    verb: str
    broker: int
    mishap: tuple | None
    """What else happens, to which broker, and how long after the request."""


@dataclass
class Plan:
    voters: tuple
    shared: bool
    has_stop: bool
    start_bounces: bool
    start_s: float
    linger_s: float
    behaviours: list
    """How each command behaves, in the order in which they are run. Further ones block."""
    steps: list
    killed_after_s: float | None = None
    rival_after_s: float | None = None
    has_successor: bool = False
    """Whether the next drill on this machine begins as soon as the run is killed."""


MISHAPS = st.tuples(st.sampled_from(["kill", "term", "deny", "Ctrl-C"]), BROKER, MOMENT_S)
VERBS = st.sampled_from(["restart", "kill", "pause", "resume", "wait", "configure"])
STEPS = st.builds(Step, VERBS, BROKER, st.none() | MISHAPS)
PLANS = st.builds(
    Plan,
    voters=st.sampled_from([(1, 2, 3), (101,), ()]),
    start_s=st.sampled_from([2, 2, 40]),
    linger_s=st.sampled_from([0, 8]),
    behaviours=st.lists(st.sampled_from(WORKING) | st.sampled_from(BROKEN), max_size=5),
    steps=st.lists(STEPS, min_size=1, max_size=4),
    killed_after_s=st.none() | MOMENT_S | st.floats(0, 30),
    rival_after_s=st.none() | MOMENT_S,
    has_successor=st.booleans(),
)


class RandomDrill(Drill):
    def __init__(self, plan, nursery, monkeypatch, directory):
        super().__init__(nursery, monkeypatch)
        self.plan, self.behaviours = plan, iter(plan.behaviours)
        self.kafka.voters, self.kafka.start_s, self.kafka.linger_s = plan.voters, plan.start_s, plan.linger_s
        self.kafka.settings["topic:payments"]["min.insync.replicas"] = "2"
        self.targets = set()
        self.named = set()
        """The brokers that the user has asked to start, whoever has stopped them."""
        self.foreign = {}
        """When somebody else has stopped each broker, unless a command of the run could have done so."""
        self.has_broken_command = self.has_crashed = False
        self.kafka.add_topic(OFFSETS_TOPIC, [1, 2, 3])
        self.directory, self.said, self.has_ended, self.is_judged = directory, [], False, trio.Event()

        async def run(options, name, broker):
            if options.kill.endswith("# rival"):
                return await self.run_rivals_command(name, broker)
            with trio.CancelScope(shield=True):  # a command outlives the run's process
                return await self.run_command(name, broker)

        monkeypatch.setattr(ExternalOptions, "run", run)
        monkeypatch.setattr(notices, "say", self.said.append)
        monkeypatch.setattr(observer, "ASK_QUORUM_S", 0.5)
        monkeypatch.setattr(brokers, "PATIENCE_MS", 60_000)

    async def run_command(self, name, broker):
        behaviour = next(self.behaviours, "blocks")
        note(f"{trio.current_time():.1f} {name} {broker} {behaviour}; down: {self.kafka.down()}")
        self.judge(name, broker)
        self.has_broken_command |= behaviour in BROKEN
        action = "start" if name == "restart" and self.plan.has_stop and not self.plan.start_bounces else name
        own, other = f"{action} {broker}", f"{action} {broker % 3 + 1}"
        execute = self.kafka.execute
        match behaviour:
            case "background":
                return self.in_background(execute, own)
            case "returns early":
                self._nursery.start_soon(execute, own)
            case "late" | "times out":
                await trio.sleep(60 if behaviour == "times out" else 0)
                await execute(f"later {own}")
            case "blocks" | "acts and fails":
                await execute(own)
            case "hits another" | "hits both":
                self.foreign.pop(broker % 3 + 1, None)
                await execute(other if behaviour == "hits another" else f"{other}; {own}")
        if behaviour in ("fails", "acts and fails", "times out"):
            raise (CommandTimedOut if behaviour == "times out" else ClusterError)(Code.ENVIRONMENT, behaviour)
        return None

    def judge(self, name, broker):
        """Check a command against the true state of the cluster."""
        kafka, seen_s = self.kafka, trio.current_time() - UNSEEN_S
        node = kafka.nodes[broker]
        if self.state(broker).repairs:
            if self.state(broker).stop.began_s == -inf:
                assert broker in self.named, "it adopts a broker that the user has not asked for"
                self.foreign.pop(broker, None)
            assert broker not in self.foreign, "it starts somebody else's broker"
            can_forward = len(kafka.down()) < len(kafka.nodes)  # a client reaches the controllers only through a broker
            is_visible = can_forward and kafka.voters and not kafka.denied and not kafka._quorum(None).error_code
            if node.starting and name == "restart" and is_visible:
                assert node.boots_s > seen_s - 1.5, "it repeats the start of a broker that the controllers can see"
            return
        self.targets.add(broker)
        undo = f"{'resume' if name == 'pause' else 'restart'} {broker}"
        assert undo in [stopped["undo"] for stopped in self.owner.journal.read()["brokers"]], "it is not written down"
        assert any(line.endswith(f"back with: {undo}") for line in self.said), "the log lacks the command to undo it"
        assert all(stopped_s > seen_s for stopped_s in self.foreign.values()), "it stops a broker beside a foreign one"
        self.foreign.clear()
        if self.plan.shared or len(kafka.voters) == 3:
            assert all(kafka.nodes[other].lost_s > seen_s for other in kafka.down()), "it stops a second broker"

    def state(self, broker):
        return self.cluster.brokers.states[broker]

    async def suffer(self, what, broker, after_s, story):
        await trio.sleep(after_s)
        note(f"{trio.current_time():.1f} mishap: {what} {broker}")
        if what == "Ctrl-C":
            story.cancel()
        elif what == "deny":
            self.kafka.denied.add("quorum")
            self.kafka.hidden_topics.add("payments")
        else:
            self.has_crashed = True
            stops = [stop for stop in (self.state(node).stop for node in self.kafka.nodes) if stop]
            is_quiet = all(stop.settled_s < trio.current_time() - UNSEEN_S for stop in stops)
            if is_quiet and broker not in self.kafka.down() and self.state(broker).phase is brokers.Phase.SERVING:
                self.foreign[broker] = trio.current_time()
            await self.kafka.execute(f"{what} {broker}")

    async def rival(self):
        """Start a drill on another machine. It must wait for the first one, and stop no second broker."""
        await trio.sleep(self.plan.rival_after_s)
        rival = self.another()
        with suppress(ClusterError):
            await rival.begin(machine=self.directory / "rival", kill="kill {broker} # rival")
            assert self.has_ended or self.cluster.record()["drill"]["ended"], "two drills run at once"
            await self.is_judged.wait()
            await rival("kill", 1)

    async def run_rivals_command(self, name, broker):
        seen_s = trio.current_time() - UNSEEN_S
        lost_s = [self.kafka.nodes[other].lost_s for other in self.kafka.down()]
        assert name != "kill" or min(lost_s, default=inf) > seen_s, "it stops a second broker"
        await self.kafka.execute(f"{name} {broker}")

    async def play(self):
        plan = self.plan
        await self.begin(machine=self.directory, shared=plan.shared, stop="stop {broker}" if plan.has_stop else "")
        await self("topics_create", name="mine", partitions=1, rf=3)
        async with trio.open_nursery() as rivals:
            if plan.rival_after_s is not None:
                rivals.start_soon(self.rival)
            problems = None
            async with trio.open_nursery() as mishaps:
                if plan.shared:
                    mishaps.start_soon(self.watch_other_people)
                with trio.move_on_after(inf if plan.killed_after_s is None else plan.killed_after_s):
                    await self.take_steps(mishaps)
                    problems = await self.cluster.leave()
                self.has_ended = True
                mishaps.cancel_scope.cancel()
            if problems is not None:
                await self.check_cleanup(problems)
            elif plan.has_successor and plan.rival_after_s is None:
                await self.check_successor()
            else:
                await self.check_journal()
            self.is_judged.set()

    async def take_steps(self, mishaps):
        with trio.CancelScope() as story:
            for step in self.plan.steps:
                if step.mishap:
                    mishaps.start_soon(self.suffer, *step.mishap, story)
                if step.verb == "restart" and not self.plan.shared:
                    self.named.add(step.broker)
                with suppress(ClusterError):
                    await self.take(step)

    async def take(self, step):
        if step.verb == "wait":
            await trio.sleep(20)
        elif step.verb == "configure":
            scope = ["cluster", "topic:payments", "topic:mine"][step.broker - 1]
            await self("config_set", scope=scope, settings={"min.insync.replicas": "1"})
        else:
            await self(step.verb, step.broker)

    async def watch_other_people(self):
        """Check that the settings of `payments` stay, and that the run ends a stop which blocks that topic."""
        blocked_s = 0
        while True:
            await trio.sleep(0.5)
            assert self.kafka.settings["topic:payments"] == {"min.insync.replicas": "2"}
            assert not self.kafka.settings.get("cluster")
            dead = {broker for broker, node in self.kafka.nodes.items() if node.state == "dead"}
            held = {
                broker.id
                for broker in self.cluster.brokers.states.values()
                if broker.phase in (brokers.Phase.STOPPED, brokers.Phase.PAUSED) and broker.id in self.kafka.down()
                if broker.patience_s is None and broker.failure is None
            }
            blocked_s = blocked_s + 0.5 if held and dead - held else 0
            assert blocked_s <= BLOCKS_FOR_S, "it keeps its broker down beside a dead one"

    async def check_successor(self):
        """Kill the run's process. No command that it has begun may take effect beside the next run's stop."""
        self.kill_process()
        note(f"{trio.current_time():.1f} killed")
        successor = self.another()
        with suppress(ClusterError):
            await successor.begin(machine=self.directory, kill="kill {broker} # rival")
            await successor("kill", self.plan.steps[0].broker % 3 + 1)
            await trio.sleep(150)
            if not self.has_crashed and not self.has_broken_command:
                assert self.kafka.most_down == 1 or not self.plan.shared

    async def check_journal(self):
        """Kill the run's process. The next run must name what it has left, and nothing else."""
        self.kill_process()
        note(f"{trio.current_time():.1f} killed")
        await trio.sleep(150)  # until its commands have acted
        if len(down := set(self.kafka.down())) == len(self.kafka.nodes):
            return
        next_run = ExternalCluster(ExternalOptions(bootstrap=self.kafka.bootstrap), None, EventLog(), self._nursery)
        await next_run.inspect()
        await next_run.read_earlier_journals(self.directory, removes=True)
        said = next_run.setup["left_by_earlier_runs"]
        named = {int(match[1]) for sentence in said if (match := re.search(r"broker (\d) is .*; try: ", sentence))}
        assert named <= down
        if not self.has_crashed and not self.has_broken_command:
            assert named == down
        assert any("the topic mine is left" in sentence for sentence in said) == ("mine" in self.kafka.topics)

    async def check_cleanup(self, problems):
        plan = self.plan
        note(f"{trio.current_time():.1f} {problems}")
        if not self.has_crashed:
            await trio.sleep(10)  # no command may still be about to act
        for broker in self.targets.intersection(self.kafka.down()):
            if not self.has_crashed or self.kafka.nodes[broker].lost_s < trio.current_time() - UNSEEN_S:
                assert any(
                    problem.startswith(f"broker {broker} ") and problem.endswith(f" {broker}") for problem in problems
                )
        if not self.has_broken_command and not self.has_crashed:
            # A run that has lost its access to a topic cannot restore that topic's settings, and must say so.
            unrestored = [
                problem for problem in problems if problem.startswith("topic:payments has the run's settings")
            ]
            assert unrestored or self.kafka.settings["topic:payments"] == {"min.insync.replicas": "2"}
            assert (problems, self.kafka.down()) == (unrestored if self.kafka.hidden_topics else [], [])
            # Only the controllers can tell a slow start from one that an exiting process has swallowed.
            stops_early = plan.has_stop and {"returns early", "late"} & {*plan.behaviours}
            if not stops_early or (plan.voters and not self.kafka.denied):
                assert self.kafka.bounced == []


def check(plan):
    play(plan, RandomDrill)


def play(plan, drill_class):
    async def main():
        with pytest.MonkeyPatch.context() as monkeypatch, TemporaryDirectory() as directory, trio.fail_after(3600):
            async with trio.open_nursery() as nursery:
                await drill_class(plan, nursery, monkeypatch, Path(directory)).play()
                nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("examples", [at_most(5), pytest.param(600, marks=pytest.mark.long)])
def test_a_drill_keeps_its_invariants(examples):
    settings(max_examples=examples, deadline=None)(given(PLANS)(check))()


def shared_plan(**fields):
    usual = {"voters": (101,), "has_stop": True, "start_bounces": False, "start_s": 2, "linger_s": 0, "behaviours": []}
    return Plan(shared=True, **usual | fields)


@given(st.sampled_from(["kill", "pause", "restart"]))
def test_a_late_command_of_a_killed_run_does_not_meet_the_next_runs_stop(verb):
    check(shared_plan(behaviours=["late"], steps=[Step(verb, 1, None)], killed_after_s=1.5, has_successor=True))


@pytest.mark.long
@given(st.sampled_from(["kill", "pause"]))
def test_a_crash_during_a_stop_ends_it(verb):
    check(shared_plan(steps=[Step(verb, 1, ("kill", 2, 12)), Step("wait", 1, None)]))


@pytest.mark.long
@given(st.just(("kill", 1, 1.5)))
def test_an_aborted_run_starts_a_broker_that_it_only_later_takes_for_its_own(mishap):
    check(shared_plan(voters=(1, 2, 3), behaviours=["hits another", "late"], steps=[Step("restart", 2, mishap)]))


@pytest.mark.long
@given(st.just(["fails", "background", "hits another"]))
def test_a_broker_that_stops_long_after_its_command_ends_the_next_stop_at_once(behaviours):
    steps = [Step("restart", 2, None), Step("restart", 1, None)]
    check(shared_plan(voters=(1, 2, 3), start_bounces=True, behaviours=behaviours, steps=steps))


@pytest.mark.long
@given(st.just(("kill", 2, 12)))
def test_an_abort_repeats_a_resume_command_that_has_failed(mishap):
    class CheckedBeforeCleanup(RandomDrill):
        async def take_steps(self, mishaps):
            await super().take_steps(mishaps)
            assert self.kafka.down() == [2]

    steps = [Step("pause", 1, None), Step("resume", 1, mishap), Step("wait", 1, None)]
    play(shared_plan(behaviours=["blocks", "fails"], steps=steps), CheckedBeforeCleanup)


@given(st.just(("deny", 1, 0)))
def test_a_run_names_the_settings_that_it_may_no_longer_restore(mishap):
    plan = shared_plan(voters=(1, 2, 3), has_stop=False, steps=[Step("configure", 2, None), Step("restart", 1, mishap)])
    check(replace(plan, shared=False))


@pytest.mark.long
@given(st.just(0))
def test_a_waiting_drill_does_not_begin_while_the_whole_cluster_is_down(rival_after_s):
    steps = [Step("resume", 1, ("kill", 2, 0.3)), Step("kill", 3, None), Step("resume", 1, ("kill", 1, 0))]
    plan = shared_plan(voters=(1, 2, 3), has_stop=False, behaviours=["late"], steps=[*steps, Step("wait", 1, None)])
    check(replace(plan, shared=False, rival_after_s=rival_after_s))


@pytest.mark.long
@given(st.sampled_from([2, 40]))
def test_a_retry_does_not_stop_a_broker_after_the_run(start_s):
    check(
        Plan(
            voters=(),
            shared=False,
            has_stop=False,
            start_bounces=True,
            start_s=start_s,
            linger_s=8,
            behaviours=["acts and fails", "times out"],
            steps=[Step("restart", 2, None)] * 2,
        )
    )


@given(st.sampled_from([1, 2, 3]))
def test_the_next_run_finds_the_one_broker_that_is_not_paused(broker):
    check(
        Plan(
            voters=(1, 2, 3),
            shared=False,
            has_stop=False,
            start_bounces=False,
            start_s=2,
            linger_s=0,
            behaviours=["hits both"],
            steps=[Step("pause", broker, None)],
            killed_after_s=0.3,
        )
    )


@pytest.mark.long
@given(st.sampled_from([2, 40]))
def test_a_broker_is_brought_back_while_all_others_have_crashed(start_s):
    check(
        Plan(
            voters=(101,),
            shared=True,
            has_stop=True,
            start_bounces=False,
            start_s=start_s,
            linger_s=0,
            behaviours=["late"],
            steps=[Step("resume", 3, ("kill", 2, 4)), Step("restart", 1, ("kill", 3, 4))],
        )
    )
