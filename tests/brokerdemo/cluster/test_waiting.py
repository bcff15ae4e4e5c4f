"""`wait_until`, and every waiting command: with remote brokers, with a slow service, and when waiting is futile."""

import json
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.cluster.waiting import OBSTACLE_S, POLL_S, Obstacle, Timeout, wait_until
from brokerdemo.common.errors import ClusterError, Code
from coordination.testing.server import serve

LONG_TIMEOUT_MS = 20_000
DEAD = Obstacle("broker 3 is dead", "brokerdemo restart 3")


def true_from(seconds):
    async def check():
        return "" if trio.current_time() >= seconds else "the ISR"

    return check


async def test_a_change_without_an_event_is_noticed(autojump_clock):
    assert await wait_until(EventLog(), true_from(3.1), Timeout(30_000)) is None
    assert trio.current_time() <= 3.1 + POLL_S


async def test_an_event_causes_a_check_at_once(autojump_clock, nursery):
    log = EventLog()

    async def emit():
        await trio.sleep(0.01)
        log.emit({"event": "mark", "label": ""})

    nursery.start_soon(emit)
    assert await wait_until(log, true_from(0.01), Timeout(30_000)) is None
    assert trio.current_time() == 0.01


async def test_the_condition_is_checked_once_more_when_the_time_is_up(autojump_clock):
    assert await wait_until(EventLog(), true_from(0.1), Timeout(100)) is None


async def test_a_check_that_hangs_does_not_prevent_the_timeout(autojump_clock):
    assert (await wait_until(EventLog(), trio.sleep_forever, Timeout(100))).missing == "the cluster to respond"


@pytest.mark.parametrize(
    ("given_ms", "ends_at_s", "what"), [(None, OBSTACLE_S, "not in sync"), (9_000, 9, "not in sync within 9000 ms")]
)
async def test_an_obstacle_ends_the_wait_unless_a_timeout_was_given(given_ms, ends_at_s, what, autojump_clock):
    unmet = await wait_until(EventLog(), true_from(99), Timeout(given_ms, 30_000), lambda: DEAD)
    error = unmet.error("not in sync", "brokerdemo status")
    assert trio.current_time() == ends_at_s
    assert (error.code, error.what, error.do) == (Code.TIMED_OUT, what, DEAD.repair)
    assert error.why == "broker 3 is dead; still waiting for the ISR"


async def test_an_obstacle_that_is_removed_in_time_does_not_end_the_wait(autojump_clock):
    def find_obstacle():
        return DEAD if trio.current_time() < OBSTACLE_S else None

    assert await wait_until(EventLog(), true_from(5), Timeout(None, 30_000), find_obstacle) is None


# --- real clusters


def brokerdemo(command, stdin=""):
    words = [sys.executable, "-m", "brokerdemo", *command.split()]
    return subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=100, check=False)


def move(topic, replicas, options=""):
    plan = {"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": replicas}]}
    return brokerdemo(f"reassign apply - {options}", json.dumps(plan))


def run_every_waiting_command(cluster):
    """Run the commands on brokers 1 and 2. The cluster also has a broker 3, which may be remote."""
    made = cluster.call("topics_create", name="wide", partitions=6, rf=2)
    assert {partition["leader"] for partition in made["partitions"]} == {1, 2, 3}
    assert len(cluster.call("config_set", scope="topic:wide", settings={"retention.ms": "99999"})["applied"]) >= 2
    assert all(fault["recovered"] for fault in cluster.call("kill", targets="1")["faults"])
    assert cluster.call("restart", targets="dead")["restarted"][0]["in_sync_ms"] > 0
    assert len(cluster.call("restart", targets="1,2", rolling=True)["restarted"]) == 2
    assert cluster.call("pause", targets=2, for_ms=50, wait=True)["faults"][0]["recovered"]
    assert cluster.call("add")["added"][0]["broker"] == 4
    cluster.call("topics_rebalance")
    assert move("wide", [3, 4]).returncode == 0
    assert cluster.call("remove", targets=4, drain=True)["removed"] == [4]
    for command in ("topics alter wide -p 7 --within 60s", "elect --within 60s", "reassign cancel --within 60s"):
        done = brokerdemo(command)
        assert done.returncode == 0, (command, done.stderr)
    cluster.call("topics_delete", name="wide")
    assert cluster.call("topics_list") == {"topics": []}


@pytest.mark.long
def test_commands_end_with_a_broker_that_has_joined_the_embedded_service(up):
    options = {"topics": (), "session_timeout_ms": LONG_TIMEOUT_MS}
    here = up(brokers=2, controller=1, **options)
    up(name="there", connect=here.result["connect"], broker_ids=(3,), **options)
    run_every_waiting_command(here)


@pytest.mark.long
def test_commands_end_with_the_controller_on_another_host(up):
    with serve() as server:
        options = {"connect": server.connect, "topics": (), "session_timeout_ms": LONG_TIMEOUT_MS}
        there = up(name="there", broker_ids=(3,), **options)
        here = up(broker_ids=(1, 2), **options)
        assert here.result["controller"]["id"] == 3
        run_every_waiting_command(here)
        for cluster in (here, there):
            cluster.call("down", force=True)


@pytest.mark.long
def test_commands_end_with_a_slow_coordination_server(up):
    cluster = up(topics=(), session_timeout_ms=LONG_TIMEOUT_MS)
    cluster.call(verbs.fault("slow", targets="coordination", delay_ms=30))
    cluster.call(verbs.fault("disk", targets="coordination", kind="slow", delay_ms=100))
    run_every_waiting_command(cluster)


@pytest.mark.processes
def test_restart_notices_an_isr_change_on_another_host(up):
    """The leader is paused until the restarted broker has registered, so no local event follows the ISR change."""
    options = {"topics": (), "session_timeout_ms": LONG_TIMEOUT_MS}
    there = up(name="there", brokers=1, **options)
    here = up(connect=there.result["connect"], broker_ids=(2,), **options)
    here.call("config_set", scope="cluster", settings={"auto.leader.rebalance.enable": "false"})
    here.call("topics_create", name="t", partitions=1, rf=2)
    here.call("kill", targets=2)
    leader, since = there.processes()["broker 1"][0], here.call("events")["last_seq"]
    os.kill(leader, signal.SIGSTOP)
    with ThreadPoolExecutor() as pool:
        restarted = pool.submit(here.call, "restart", targets=2, within_ms=600_000)
        try:
            here.call("await", event={"event": "follower_started", "broker": 2}, since=since)
        finally:
            os.kill(leader, signal.SIGCONT)
        assert restarted.result()["restarted"][0]["in_sync_ms"] > 0


def fails_at_once(cluster, verb, **arguments):
    """Return the error of a request that an obstacle has ended. Such an error names no timeout."""
    with pytest.raises(ClusterError) as caught:
        cluster.call(verb, **arguments)
    assert (caught.value.code, " within " in caught.value.what) == (Code.TIMED_OUT, False)
    return caught.value


@pytest.mark.long
def test_no_command_waits_for_what_cannot_happen_and_its_hint_works(up):
    cluster = up(brokers=2, topics=(TopicSpec(name="t", partitions=1, rf=2),), session_timeout_ms=LONG_TIMEOUT_MS)
    began_s = time.monotonic()
    assert cluster.call("status")["as_of_ms"] == 0
    error = fails_at_once(cluster, "pause", targets="coordination", wait=True)
    paused_s = time.monotonic()
    assert error.do == "brokerdemo resume coordination"
    assert "next: brokerdemo resume coordination" in brokerdemo("status").stdout
    assert time.monotonic() - paused_s < cluster.call("status")["as_of_ms"] / 1000 < time.monotonic() - began_s
    cluster.call("resume", targets="coordination")

    cluster.call("kill", targets=1)
    error = fails_at_once(cluster, "kill", targets="all")
    assert error.why.startswith("nobody can take over: every broker is dead")
    assert fails_at_once(cluster, "topics_delete", name="t").do == "brokerdemo restart 1,2"


@pytest.mark.long
def test_a_restart_does_not_wait_for_a_dead_broker_that_has_the_records(up):
    cluster = up(brokers=2, topics=(TopicSpec(name="t", partitions=1, rf=2),), session_timeout_ms=LONG_TIMEOUT_MS)
    (first,) = cluster.call("kill", targets=1)["faults"]
    cluster.call("kill", targets=2, wait=False)
    assert fails_at_once(cluster, "restart", targets=1).do == "brokerdemo restart 2"
    assert first["repair"] == ["brokerdemo restart 1"]
    assert cluster.call("timeline", fault=first["fault"])["repair"] == ["brokerdemo restart 2"]  # clients wait for it
    assert "broker 2 is still dead: brokerdemo restart dead" in brokerdemo("heal").stderr


@pytest.mark.long
def test_a_move_to_a_paused_broker_can_be_cancelled(up):
    cluster = up(topics=(TopicSpec(name="t", partitions=1, rf=1),), session_timeout_ms=1500)
    assert move("t", [1]).returncode == 0
    port = next(broker["port"] for broker in cluster.call("status")["brokers"] if broker["id"] == 1)
    assert brokerdemo("config set cluster reassign.delay.ms=600000").returncode == 0
    cluster.call("pause", targets=3, for_ms=90_000, wait=True)
    # The end of the pause is known only for the local cluster, and `--bootstrap` may name another one.
    assert "broker 3 is needed, but not live" in move("t", [2, 3], f"-b 127.0.0.1:{port}").stderr
    assert json.loads(brokerdemo("reassign cancel --json").stdout)["partitions"] == ["t/0"]
    (topic,) = cluster.call("status")["topics"]
    assert topic["partitions"][0]["replicas"] == [1]


@pytest.mark.long
def test_cancel_names_the_dead_brokers_that_it_would_need(up):
    cluster = up(topics=(TopicSpec(name="t", partitions=1, rf=1),), session_timeout_ms=LONG_TIMEOUT_MS)
    assert move("t", [1]).returncode == 0
    cluster.call("kill", targets=3)
    stuck = move("t", [2, 3])
    assert (stuck.returncode, "broker 3 is dead" in stuck.stderr) == (5, True)
    cluster.call("kill", targets=1)
    stuck = brokerdemo("reassign cancel")
    assert (stuck.returncode, "broker 1 is dead" in stuck.stderr) == (5, True)


@pytest.mark.long
def test_reset_and_down_give_up_after_their_timeouts(up):
    cluster = up(brokers=2, topics=(TopicSpec(name="t", partitions=1, rf=2),), session_timeout_ms=LONG_TIMEOUT_MS)
    cluster.call("kill", targets=2)
    os.kill(cluster.processes()["coordination"][0], signal.SIGSTOP)  # unknown to the supervisor, so nothing resumes it
    stuck = brokerdemo("reset --heal-only --within 300ms")
    assert (stuck.returncode, "waited 300ms" in stuck.stderr) == (5, True), stuck.stderr
    assert 1 in json.loads(brokerdemo("down --within 500ms --json").stdout)["stopped"][0]["killed"]
