"""`explore` for programs that use ZooKeeper: the points, the trees, the end of a run, the causes, and the command."""

import json
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from brokerdemo.common.errors import Code
from brokerdemo.testing.explore.planning.plan import FIRST
from brokerdemo.testing.explore.verdicts.outcomes import Results
from brokerdemo.testing.explore.zookeeper.causes import may_be_harmless
from brokerdemo.testing.explore.zookeeper.observations import ZooKeeperBaseline, ZooKeeperObservations
from brokerdemo.testing.explore.zookeeper.points import winner_for, zookeeper_points
from brokerdemo.testing.explore.zookeeper.tree import TreeReference, pattern
from brokerdemo.testing.harness.zookeeper.points import parse_point
from tests.brokerdemo.testing.explore.zookeeper_runs import STUCK, UUID, S, is_over, observations, run_of, tree

CHANGED = replace(STUCK, is_finished=True, changed=1)


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        (f"/lock/{UUID}__lock__0000000003", "/lock/*__lock__*"),
        ("/lock/_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-", "/lock/_c_*-lock-"),
        ("/tasks/task-12/added", "/tasks/task-*/added"),
    ],
)
def test_numbers_and_uuids_become_wildcards(path, expected):
    assert pattern(path) == expected


def test_each_kind_of_request_gets_its_faults_and_a_waiters_request_needs_another_winner():
    leader = run_of("create /t/1 -> NoNode", "create /t/1", "create /t/2", "get /t/1", "get /t/2")
    waiter = run_of("create /t/1 -> NodeExists", "exists /m watch", winner="instance 2")
    points = zookeeper_points([waiter, leader])
    assert {str(point) for point in points if point.request != "exists"} == {
        *(f"create#1:after:{fault}@/t/*" for fault in ("drop", "pause_client", "kill_client")),
        *(f"create#{nth}:before:{fault}@/t/*" for nth in (1, 2) for fault in ("drop", "expire", "kill_client")),
        *(f"getData#1:{fault}@/t/*" for fault in ("before:drop", "before:expire", "after:pause_client")),
    }
    assert parse_point("exists:after:pause_client=50ms@/m") in points  # no request follows, so it may be working
    assert [parse_point(str(point)) for point in points] == points
    leads = {point.request: winner_for(point, [waiter, leader]) for point in points}
    assert leads == {"create": FIRST, "getData": FIRST, "exists": "instance 2"}


def test_only_a_few_of_many_siblings_get_points():
    run = run_of(*(f"create /tasks/{name}" for name in "vwxyz"), "set /tasks/count")
    assert {point.path for point in zookeeper_points([run])} == {"/tasks/v", "/tasks/w", "/tasks/x", "/tasks/count"}


@pytest.mark.parametrize(
    ("clean", "other", "final", "unjudged", "differences"),
    [
        (["/n=6"], ["/n=6"], ["/n=7"], [], ["/n is '7', not '6'"]),
        (["/n=2"], ["/n=2"], ["/n=1"], [], ["/n is '1', not '2'"]),
        (["/a", "/b"], ["/a", "/b"], ["/a", "/c"], [], ["/b ('') is missing", "/c ('') is surplus"]),
        (["/q-0000000000=x"], ["/q-0000000001=x"], ["/q-0000000002=y"], [], ["/q-* is 'y', not 'x'"]),
        (["/r=by 1 at 1790000000.5"], ["/r=by 2 at 1790000001.25"], ["/r=by 2 at 1790000009.0"], [], []),
        ([f"/r/{UUID}=x"], [f"/r/{UUID[::-1]}=x"], [f"/r/{UUID}=y"], [], ["/r/* is 'y', not 'x'"]),
        (["/n=17"], ["/n=18"], ["/n=19"], ["/n"], []),
        (["/n=17"], ["/n=18"], [], ["/n"], ["/n ('*') is missing"]),
        (["/w/ann"], ["/w/bob"], ["/w/cem"], ["/w/ann", "/w/bob"], []),
        (["~/w/ann"], ["~/w/bob"], ["~/w/cem", "~/w/ann"], [], []),
        (["~/w/ann"], ["~/w/bob"], [], [], ["the number of ephemeral znodes in /w/ is 0, not 1"]),
    ],
)
def test_trees_are_compared_where_the_clean_runs_agree(clean, other, final, unjudged, differences):
    reference = TreeReference([tree(*clean), tree(*other)], instances=2)
    assert reference.unjudged == unjudged
    assert [text for texts in reference.differences(tree(*final)) for text in texts] == differences


def end_of(run, progress_s):
    """Return the second at which a run ends and whether it is stuck, if it makes progress at the given times."""
    for now_s in range(1, 100):
        for kind in (kind for kind, times_s in progress_s.items() if now_s in times_s):
            run.progressed(kind, now_s * S)
        if is_over(run, now_s * S):
            run.stopped(now_s * S)
            return now_s, run.is_stuck(now_s * S)
    return None


def test_a_service_must_resume_its_periodic_work_and_regain_its_ephemeral_znodes():
    clean = observations()
    assert end_of(clean, {"create /": [1], "set /beat/": range(100)}) == (11, False)
    baseline = clean.learned(ZooKeeperBaseline())
    assert baseline.periodic == {"set /beat/"}
    assert baseline.exits == 0
    reference = TreeReference([tree("~/master")], instances=1)
    cases = [(range(100), "~/master", 3, False), (range(9, 100), "~/master", 9, False), ([1], "~/master", 17, True)]
    for beats_s, znode, end_s, is_stuck in [*cases, (range(100), "/other", 17, True)]:
        run = observations(baseline=baseline, reference=reference, tree=tree(znode))
        assert end_of(run, {"set /beat/": beats_s}) == (end_s, is_stuck)


def test_a_check_that_passes_excuses_a_missing_ephemeral_znode():
    reference = TreeReference([tree("~/master")], instances=1)
    run = observations(baseline=ZooKeeperBaseline(is_known=True), reference=reference, has_check=True)
    assert end_of(run, {}) == (6, False)


def test_a_finite_program_that_keeps_writing_is_stuck():
    run = observations(baseline=ZooKeeperBaseline(is_known=True, exits=1))
    assert end_of(run, {"create /lock/": range(100)}) == (31, True)


@pytest.mark.parametrize(
    ("fault", "final", "is_harmless"),
    [
        ("kill_client", ["/n=7"], True),
        ("expire", ["/n=7"], True),
        ("kill_client", [], False),
        ("drop", ["/n=7"], False),
    ],
)
def test_another_value_after_a_crash_may_be_harmless(fault, final, is_harmless):
    run = ZooKeeperObservations(reference=TreeReference([tree("/n=6")], instances=1), tree=tree(*final))
    assert may_be_harmless(parse_point(f"setData:after:{fault}"), run, CHANGED) == is_harmless


def test_a_failure_with_a_confirmed_cause_is_not_run_again():
    results, points = Results(), [parse_point(f"exists:before:expire@/{name}") for name in "ab"]
    first, second = (replace(results.outcome(point, STUCK, None, ""), cause="it sleeps") for point in points)
    assert results.to_repeat([first]) == points[0]
    results.outcomes.append(results.confirmed([first, first]))
    assert results.to_repeat([second]) is None
    assert results.confirmed([second]).repeats == points[0]


# --- the command

MASTER = (Path(__file__).parents[4] / "examples/explore/master.py").read_text()
FIX = 'stat = zk.exists("/master")\n        return stat is not None and stat.ephemeralOwner == zk.client_id[0]'
LOST_REPLY = "create#1:after:drop@/master"


@pytest.fixture
def explore(tmp_path):
    def explore(source, *options, **variables):
        (tmp_path / "program.py").write_text(source)
        command = [
            sys.executable,
            "-m",
            "brokerdemo",
            "explore",
            f"{sys.executable} program.py {{zookeeper}}",
            "--json",
        ]
        environment = {**os.environ, "BROKERDEMO_HOME": str(tmp_path / "home"), **variables}
        completed = subprocess.run([*command, *options], cwd=tmp_path, env=environment, capture_output=True, text=True)
        return completed.returncode, json.loads(completed.stdout), completed.stderr

    return explore


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.timeout(300)
def test_the_bug_of_the_manual_is_found_and_an_inherited_address_is_replaced(explore):
    source = f"import os\nassert 'mine' not in os.environ.values()\n{MASTER}"
    options = ["--instances", "2", "--at", LOST_REPLY, "--within", "3s", "--jobs", "1"]
    code, result, text = explore(source, *options, ZOOKEEPER_CONNECT="mine", COORDINATION_CONNECT="mine")
    assert code == Code.THRESHOLD, text
    assert result["points"][0]["stuck"] is True
    assert "was repeated after its reply was lost" in result["points"][0]["cause"]
    assert "instance 1  instance 2    server" in text
    assert "$ZOOKEEPER_CONNECT is set" in text


SERVICE = """
import contextlib, os, sys, time
from kazoo.client import KazooClient
from kazoo.exceptions import NodeExistsError
zk = KazooClient(os.environ["ZOOKEEPER_CONNECT"])
zk.start()
while True:
    with contextlib.suppress(NodeExistsError):
        zk.retry(zk.create, "/worker-" + os.environ["BROKERDEMO_INSTANCE"], ephemeral=True)
    zk.retry(zk.exists, "/work")
    time.sleep(PERIOD)
"""
SCHEDULER = """
import os, threading
from confluent_kafka import Producer
from kazoo.client import KazooClient
zk = KazooClient(os.environ["ZOOKEEPER_CONNECT"])
zk.start()
zk.add_listener(lambda state: state == "LOST" and os._exit(1))
producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "enable.idempotence": True})
with zk.Lock("/leader"):
    for job in "abc":
        if not zk.retry(zk.exists, f"/sent/{job}"):
            producer.produce("jobs", job, job)
            producer.flush()
            zk.retry(zk.ensure_path, f"/sent/{job}")
    threading.Event().wait()
"""
PRODUCER = """
import os
from confluent_kafka import Producer
producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "enable.idempotence": True})
producer.produce("jobs", os.environ["BROKERDEMO_INSTANCE"])
producer.flush()
"""
SECOND_FIRST = f"""
import os, time
while os.environ["BROKERDEMO_INSTANCE"] == "1" and not os.path.exists("sent"):
    time.sleep(0.05)
{PRODUCER.replace("producer.flush()", "producer.flush(2); open('sent', 'w'); producer.flush()")}
"""
PAUSE = ["--topic", "jobs:1", "--at", "exists:after:pause_client@/sent/a"]
KILL = ["--topic", "jobs:1", "--at", "Produce:after:kill_client"]
UNREACHED = ["--at", "delete:after:drop", "--within", "6s"]
ABANDONS = f"{sys.executable} -c 'from kazoo.client import KazooClient; KazooClient(\"{{zookeeper}}\").start()'"


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("source", "options", "code"),
    [
        pytest.param(MASTER.replace("return False", FIX), ["--check", "test -s report"], Code.OK, id="fixed master"),
        pytest.param(MASTER.replace("return False", FIX), ["--at", LOST_REPLY], Code.SCENARIO_BROKEN, id="no check"),
        pytest.param(SERVICE.replace("PERIOD", "0.2"), [], Code.OK, id="service that registers again"),
        pytest.param(SERVICE.replace("PERIOD", "3600"), ["--first"], Code.THRESHOLD, id="service that registers once"),
        pytest.param(PRODUCER, KILL, Code.OK, id="only Kafka"),
        pytest.param(SECOND_FIRST, KILL, Code.OK, id="only Kafka, and the request of the instance that is not killed"),
        pytest.param(
            SERVICE.replace("PERIOD", "0.2"),
            [*UNREACHED, "--check", ABANDONS],
            Code.SCENARIO_BROKEN,
            id="check without close",
        ),
        pytest.param(SCHEDULER, PAUSE, Code.OK, id="scheduler that may repeat"),
        pytest.param(SCHEDULER, [*PAUSE, "--once"], Code.THRESHOLD, id="scheduler that must not repeat"),
    ],
)
def test_a_program_gets_its_verdict(explore, source, options, code):
    returned, _, text = explore(source, "--instances", "2", *options)
    assert returned == code, text
