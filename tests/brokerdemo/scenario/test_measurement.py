"""What a run records when its cluster or its prober misbehaves, and which mistakes leave it not judged.

A scripted supervisor stands in for the cluster.
"""

import json
from copy import deepcopy

import pytest
import trio

from brokerdemo.cluster import state_dir
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.scenario import doubts
from brokerdemo.scenario.declare import scenario
from brokerdemo.scenario.measurement import Measurement
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.scenario_cluster import ScenarioCluster, StoppedLoad, StoredRecord
from tests.brokerdemo.cli.conftest import FAULT as SHORT_REPORT
from tests.brokerdemo.cli.conftest import STATUS
from tests.brokerdemo.testing.harness.control.fake_supervisor import Supervisor

FAULT = SHORT_REPORT | {"healed_ms": None, "settled": True, "detected_by": None}
CHECK = {
    "event": "records_checked",
    "prober_ns": 1,
    "lost": 0,
    "duplicates": 0,
    "unreadable": 0,
    "unavailable_ms": 9.0,
    "waiting_ms": None,
}
INJECTED = {"event": "fault_injected", "fault": "f7", "kind": "kill", "target": 1}
DELETED = {"event": "topic_deleted", "topic": "t"}
NO_LOAD = ClusterError(Code.CONFLICT, "the prober is not running")


async def story(cluster):
    pass


class ScriptedSupervisor(Supervisor):
    """Answers each `check` with the next of `checks`, and repeats the last. A check with pending writes times out."""

    socket_path = None

    def __init__(self, checks, events=(), **replies):
        super().__init__()
        self.checks, self.events = list(checks), list(events)
        self.replies |= {"heal": {}, "resume": {}, "status": deepcopy(STATUS), "timeline": FAULT} | replies

    async def reply(self, verb, on_event=None, **arguments):
        if verb == "events" and on_event:
            for seq, event in enumerate(self.events, 1):
                if event["event"] in (arguments.get("names") or [event["event"]]):
                    on_event({"event": {"seq": seq, "t_ns": 0} | event})
        if verb != "check":
            reply = await super().reply(verb, **arguments)
        else:
            reply = self.checks.pop(0) if len(self.checks) > 1 else self.checks[0]
        if reply is None:
            await trio.sleep_forever()
        if isinstance(reply, Exception):
            raise reply
        if verb == "check":
            await trio.sleep(arguments["within_ms"] / 1000 if reply["waiting_ms"] else 0)
            self.events.append(reply)
        return reply


async def measured(supervisor, stopped_loads=(), awaited=(), **declared):
    run, cluster = Run(1, 42), ScenarioCluster(supervisor)
    await cluster.refresh()
    cluster._stopped_loads += stopped_loads
    cluster.awaited |= dict.fromkeys(awaited)
    await Measurement(run, scenario(**declared)(story), cluster, 0).finish()
    return run


@pytest.mark.parametrize(
    ("checks", "events", "metric", "expected"),
    [
        ([CHECK], [INJECTED], "acked_lost", [0]),
        ([CHECK], [], "unavailable_ms", [9]),
        ([CHECK, CHECK | {"lost": 3}], [], "acked_lost", [3]),  # lost during the healing
        ([CHECK, CHECK | {"unavailable_ms": 900}], [], "unavailable_ms", [9]),  # delayed by the healing
        ([CHECK | {"waiting_ms": 20_000}], [], "unavailable_ms", "still waiting"),
        ([CHECK | {"unreadable": 2}], [], "acked_lost", "2 acknowledged records cannot be read"),
        ([NO_LOAD], [], "acked_lost", "there was no load"),
        ([NO_LOAD], [INJECTED, CHECK], "acked_lost", [0]),
        ([NO_LOAD], [CHECK, INJECTED], "acked_lost", "last read back before the fault f7"),
        ([NO_LOAD], [CHECK, INJECTED, CHECK | {"fault": "f7"}], "duplicates", "before the fault f7"),
        ([CHECK | {"prober_ns": 2}], [CHECK, INJECTED], "acked_lost", "before the fault f7"),
        ([CHECK], [INJECTED | {"seq": 9}], "leader_moves", "more events than the supervisor keeps"),
    ],
)
async def test_a_metric_has_a_value_only_with_evidence(checks, events, metric, expected, autojump_clock):
    run = await measured(ScriptedSupervisor(checks, events))
    assert run.is_complete
    if isinstance(expected, str):
        assert expected in run.missing[metric][0].why
    else:
        assert ([sample.value for sample in run.samples[metric]], metric in run.missing) == (expected, False)


LOST = {"partition": "orders/0", "first": 3, "last": 8, "is_exact": True, "acks": ["1"]}
USERS_LOSS = {"event": "records_lost", "records": [LOST]}
OFFSETS_LOSS = {"event": "commits_lost", "of": "offsets", "groups": ["billing"]}


@pytest.mark.parametrize(
    ("check", "events", "declared", "trouble", "lost"),
    [
        pytest.param({}, [], {}, None, 0, id="nothing"),
        pytest.param({}, [USERS_LOSS], {"thresholds": {"acked_lost": "count==0"}}, "finding", 6, id="a user's topic"),
        pytest.param({}, [USERS_LOSS], {"accept": "lost"}, None, 6, id="accepted"),
        pytest.param({}, [USERS_LOSS], {"accept": "stuck"}, "finding", 6, id="something else is accepted"),
        pytest.param({}, [OFFSETS_LOSS], {}, "finding", 0, id="a group's offsets"),
        pytest.param({"lost": 3}, [], {}, "finding", 3, id="the load, without a threshold"),
        pytest.param({"lost": 3}, [], {"thresholds": {"acked_lost": "count<5"}}, None, 3, id="the threshold decides"),
        pytest.param({"lost": 3}, [], {"thresholds": {"acked_lost": "med==0"}}, "finding", 3, id="a weak threshold"),
        pytest.param({"lost": 6, "topic": "orders"}, [USERS_LOSS], {}, "finding", 6, id="the load on a user's topic"),
        pytest.param({"waiting_ms": 20_000}, [], {}, "finding", 0, id="a stall"),
        pytest.param({"unreadable": 2}, [], {"accept": "lost"}, "not_judged", 0, id="unreadable"),
    ],
)
async def test_a_loss_or_a_stall_needs_no_threshold(check, events, declared, trouble, lost, autojump_clock):
    run = await measured(ScriptedSupervisor([CHECK | {"topic": "__prober"} | check], events), **declared)
    assert (run.trouble and run.trouble.kind, run.lost) == (trouble, lost)
    assert list(run.accepted) == ["lost"] * (declared.get("accept") == "lost" and lost > 0)


async def test_a_stopped_load_counts_with_its_waits_and_needs_readable_records(autojump_clock, monkeypatch):
    async def never(_cluster, _topic):
        await trio.sleep_forever()

    monkeypatch.setattr(ScenarioCluster, "_stored", never)
    load = StoppedLoad(CHECK | {"unavailable_ms": 3000}, {StoredRecord("t", 0, 0, 0)})
    run = await measured(ScriptedSupervisor([NO_LOAD], [CHECK]), [load])
    assert [sample.value for sample in run.samples["unavailable_ms"]] == [3000]
    assert ("acked_lost" in run.samples, "cannot be read" in run.missing["acked_lost"][0].why) == (False, True)


@pytest.mark.parametrize(
    ("checks", "replies", "message"),
    [
        ([None], {}, "not healed and measured within"),
        ([CHECK], {"heal": ClusterError(Code.CONFLICT, "broker 1 stays dead")}, "broker 1 stays dead"),
        ([CHECK], {"timeline": ClusterError(Code.NOT_FOUND, "the supervisor is gone")}, "the supervisor is gone"),
    ],
)
async def test_a_run_fails_if_it_cannot_be_healed_or_measured(checks, replies, message, autojump_clock):
    run = await measured(ScriptedSupervisor(checks, [INJECTED], **replies))
    assert (run.trouble.kind, message in run.trouble.message) == ("could_not_run", True)


@pytest.mark.parametrize(("stored", "lost"), [({StoredRecord("t", 0, 0, 0)}, 0), (set(), 1)])
async def test_a_stopped_load_is_read_back_before_its_topic_is_deleted(stored, lost, autojump_clock, monkeypatch):
    async def count_lost(_cluster, loads):
        return sum(len(load.records - stored) for load in loads)

    monkeypatch.setattr(ScenarioCluster, "_count_lost", count_lost)
    supervisor = ScriptedSupervisor([NO_LOAD], [CHECK, INJECTED, DELETED], topics_delete={})
    run, cluster = Run(1, 42), ScenarioCluster(supervisor)
    cluster._stopped_loads.append(StoppedLoad(CHECK | {"topic": "t"}, {StoredRecord("t", 0, 0, 0)}))
    await cluster.delete_topic("t")
    stored = set()
    await Measurement(run, scenario()(story), cluster, 0).finish()
    assert [sample.value for sample in run.samples["acked_lost"]] == [lost]


@pytest.mark.parametrize(("events", "has_value"), [([INJECTED, CHECK], True), ([CHECK, INJECTED], False)])
async def test_the_last_check_decides_if_another_client_deletes_the_topic(events, has_value, autojump_clock):
    load = StoppedLoad(CHECK, {StoredRecord("t", 0, 0, 0)})
    run = await measured(ScriptedSupervisor([NO_LOAD], [*events, DELETED]), [load])
    assert ("acked_lost" in run.samples) == has_value


async def test_a_long_run_reads_its_first_events_from_the_file(tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))
    place, supervisor = state_dir.layout("long"), ScriptedSupervisor([CHECK], [INJECTED | {"seq": 2}])
    place.state_dir.mkdir(parents=True)
    place.events.write_text(json.dumps(CHECK | {"seq": 1, "t_ns": 0, "lost": 3, "prober_ns": 2}) + '\n{"seq": 2, "ev')
    supervisor.socket_path = place.socket_path
    run = await measured(supervisor, [StoppedLoad(CHECK | {"prober_ns": 2}, set())])
    assert [sample.value for sample in run.samples["acked_lost"]] == [3]


async def test_the_healing_does_not_count_as_the_recovery(autojump_clock):
    class Healing(ScriptedSupervisor):
        async def reply(self, verb, *callback, **arguments):
            if verb == "heal":
                self.replies["timeline"] = FAULT | {"moments": moments | {"writable_ms": 5}}
            return await super().reply(verb, *callback, **arguments)

    moments = {"writable_ms": None, "replicated_ms": None, "outages": []}
    run = await measured(Healing([CHECK], [INJECTED], timeline=FAULT | {"moments": moments}), awaited=["f7"])
    assert ("writable_ms" in run.samples, "writable_ms" in run.missing) == (False, True)


CUT = FAULT | {"kind": "cut", "t_ns": 0, "detected_by": None, "healed_ms": 50, "unavailable_ms": None}


@pytest.mark.parametrize(
    ("fault", "events", "count"),
    [
        (CUT, [], 1),
        (CUT, [{"event": "isr_changed", "t_ns": 40e6}], 0),
        (CUT, [{"event": "isr_changed", "t_ns": 60e6}, {"event": "mark", "t_ns": 40e6}], 1),
        (CUT | {"detected_by": "session_timeout"}, [], 0),
        (CUT | {"healed_ms": 500}, [], 0),
        (CUT | {"for_ms": 50}, [], 0),
        (CUT | {"unavailable_ms": 480, "healed_ms": 3}, [], 1),
        (CUT | {"kind": "slow", "delay_ms": 20}, [], 0),
        (CUT | {"kind": "kill"}, [], 0),
    ],
)
def test_a_fault_that_is_healed_at_once_is_in_doubt_even_beside_others(fault, events, count):
    assert len(list(doubts.of_short_faults([fault, CUT | {"healed_ms": 500}], events))) == count


FAILOVER = FAULT | {"kind": "kill", "detected_by": "certificate"}
LIMITED = {"event": "load_limited", "rate_per_s": 9e5, "reached_per_s": 5000, "skipped": 7}
SHARE_GROUP = {"event": "share_group_rejected", "broker": 1, "client_id": "shop", "group": "workers"}


@pytest.mark.parametrize("is_accepted", [False, True])
@pytest.mark.parametrize(
    ("name", "events", "report", "thresholds"),
    [
        ("no-effect", [INJECTED], CUT, {}),
        ("untimed", [INJECTED], FAULT | {"detected_by": "certificate"}, {"detect_ms": "max<500"}),
        ("low-load", [LIMITED], FAULT, {}),
        ("rejected", [SHARE_GROUP], FAULT, {}),
    ],
)
async def test_a_doubt_passes_only_if_it_is_accepted(name, events, report, thresholds, is_accepted, autojump_clock):
    supervisor = ScriptedSupervisor([CHECK], events, timeline=report)
    run = await measured(supervisor, thresholds=thresholds, accept=name if is_accepted else "outage")
    assert (run.trouble and run.trouble.kind, list(run.accepted)) == (
        (None, [name]) if is_accepted else ("not_judged", [])
    )
    assert is_accepted or f'accept="{name}"' in run.trouble.message


@pytest.mark.parametrize(
    ("metric", "awaited", "count"),
    [("detect_ms", [], 1), ("detect_ms", ["f7"], 0), ("detect_ms{pause}", [], 0), ("writable_ms", [], 0)],
)
def test_a_failover_is_untimed_only_if_a_threshold_misses_it(metric, awaited, count):
    thresholds = scenario(thresholds={metric: "max<500"})(story).thresholds
    assert len(list(doubts.of_untimed_faults([FAILOVER | {"fault": "f7"}], awaited, thresholds))) == count


@pytest.mark.parametrize(
    ("names", "is_late"),
    [("fault_injected first_ack", 1), ("first_ack fault_injected", 0), ("fault_injected first_ack fault_healed", 0)],
)
def test_a_load_that_begins_after_the_faults_is_noticed(names, is_late):
    thresholds = scenario(thresholds={"acked_lost": "count==0"})(story).thresholds
    assert bool(doubts.why_load_is_late([{"event": name} for name in names.split()], thresholds)) == is_late
