"""Replica moves on real clusters: their progress, their chart, their racks, and the waits for them."""

import json
import re
import time
from collections import Counter
from functools import partial

import pytest
import trio

from brokerdemo.kafka.client.admin import connected
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.testing.harness.observation.waiting import NotInTime, NotRecovered
from tests.brokerdemo.cli.conftest import stop_all_clusters

QUICK = {"reassign.delay.ms": "100", "leader.imbalance.check.interval.seconds": "2"}


@pytest.fixture
def apply(cli, tmp_path):
    def run(options="", **replicas):
        partitions = [{"topic": topic, "partition": 0, "replicas": to} for topic, to in replicas.items()]
        (tmp_path / "plan.json").write_text(json.dumps({"version": 1, "partitions": partitions}))
        return cli(f"reassign apply {tmp_path / 'plan.json'} {options}")

    return run


@pytest.fixture
def up(cli):
    def start(options):
        done = cli(f"up -d --base-port auto --load 0 --session-timeout 8s {options}")
        assert done.code == 0, done.err

    yield start
    stop_all_clusters()


@pytest.mark.long
@pytest.mark.brokers(n=4, topics={"t": (8, 2)}, settings=QUICK, session_timeout="8s")
def test_steady_waits_for_the_replacement_of_a_lost_broker(brokers):
    brokers.kill(2)
    brokers.steady()
    assert not any(2 in row["replicas"] for _name, row in brokers.view().partitions())
    brokers.remove_broker(2)
    new = brokers.add_broker()
    brokers.steady()
    rows = [row for name, row in brokers.view().partitions() if name.startswith("t/")]
    assert Counter(broker for row in rows for broker in row["replicas"]) == dict.fromkeys([1, 3, 4, new], 4)
    assert Counter(row["leader"] for row in rows) == dict.fromkeys([1, 3, 4, new], 2)


@pytest.mark.long
@pytest.mark.brokers(n=3, topics={"t": (2, 3)})
@pytest.mark.parametrize("wait", ["steady", "in_sync", "replicated", "writable"])
def test_a_wait_that_needs_a_repair_ends_and_names_it(brokers, wait):
    faults = brokers.kill_together(2, 3)
    began_s = time.monotonic()
    with pytest.raises((NotInTime, NotRecovered), match=r"broker 2 is dead.*next: brokerdemo restart 2,3"):
        getattr(brokers, wait)(*faults[: wait in ("replicated", "writable")], within="100s")
    assert time.monotonic() - began_s < 50


@pytest.mark.processes
@pytest.mark.brokers(n=2, topics={"t": (1, 2)}, certificates=False, session_timeout="20s", isolate=False)
def test_a_broker_that_cannot_copy_is_not_in_sync_although_it_is_still_in_the_isr(brokers):
    leader = brokers.leader("t", 0)
    follower = 3 - leader

    def check_that_the_waits_fail():
        assert follower in brokers.refresh().isr("t", 0)
        for wait in (brokers.in_sync, brokers.steady):
            with pytest.raises(NotInTime, match="t/0 to be in sync"):
                wait(within="1ms")  # over before the cluster has answered

    with brokers.cut(follower, leader):
        check_that_the_waits_fail()
    with brokers.cut(follower, "clients"):
        brokers.in_sync()
    brokers.pause(follower)
    check_that_the_waits_fail()
    brokers.kill(follower)
    check_that_the_waits_fail()


@pytest.mark.long
@pytest.mark.brokers(n=2, topics={"t": (2, 1)})
def test_recovered_ends_if_a_partition_has_no_replica_left(brokers):
    with pytest.raises(NotRecovered, match=r"(?s)waited 1\ds .*next: brokerdemo restart 2"):
        brokers.recovered(brokers.kill(2), within="100s")


@pytest.mark.long
def test_a_reset_ends_if_the_replicas_of_a_removed_broker_cannot_move(cli, up):
    up("-n 3 --session-timeout 1500ms")
    cli("remove 3")
    reset = cli("reset --heal-only --within 100s")
    assert re.search(r"(?s)waited 1\ds .*broker 3 is removed.*brokerdemo add", reset.err)


@pytest.mark.long
@pytest.mark.parametrize("is_external", [False, True])
def test_the_status_of_held_up_moves_has_their_sizes(cli, up, apply, is_external):
    up("-n 2 --topic big:1:1 --topic tiny:1:1")
    via = f"-b {cli('status --json').json['bootstrap']}" if is_external else ""
    cli("produce big", b"a record of 20 bytes\n" * 50_000)
    cli("produce tiny", b"a record\n")
    assert apply(big=[1], tiny=[1]).code == 0
    cli("cut 1 2")
    applied = apply(f"--within 2s {via}", big=[2], tiny=[2])
    assert re.search(r"copying 2 replicas from broker 1 to broker 2: 0 B done, 1\.\d MB left", applied.err)
    assert is_external or "waiting: broker 2 is cut from broker 1" in applied.err
    big, tiny, total, why, *cause = cli(f"reassign status {via}").lines[1:]
    assert why == "not advancing: big/0, tiny/0, because broker 2 receives nothing"
    assert is_external or cause[0].startswith("broker 2 is cut from broker 1")
    assert re.search(r"1 -> 2 +0 B +1\.\d MB +0 B/s", big)
    assert re.search(r"1 -> 2 +0 B +\d+ B +0 B/s", tiny)
    assert total in cli("status").out


@pytest.mark.long
def test_the_status_of_a_throttled_move_has_its_rate_and_its_time_until_its_target_dies(cli, up, apply):
    up("-n 2 --topic t:1:1 --set reassign.delay.ms=100")
    assert apply(t=[1]).code == 0
    cli("produce t", (b"x" * 999 + b"\n") * 6_000)
    apply("--throttle 100kB/s --within 1s", t=[2])
    status = cli("reassign status --json").json
    assert (status["partitions"][0]["throttle"], status["waits"]) == (100_000, [])
    assert 20 < status["left_s"] < 600
    cli("kill 2")
    assert "not advancing: t/0, because broker 2 is not live" in cli("reassign status").out


@pytest.mark.long
@pytest.mark.processes
def test_a_drain_shows_its_progress_and_the_timeline_its_stages(cli, up):
    up("-n 3 --topic t:3:2 --set reassign.throttle.rate=500000")
    cli("produce t", (b"x" * 999 + b"\n") * 4_000)
    drained = cli("remove 3 --drain")
    assert re.search(r"copying .* to brokers? [12].*: .* done, .* left, \d+\.\d [kM]B/s", drained.err)
    assert "replicas_copying" in cli("events").out
    chart = cli("timeline").out
    assert re.search(r"COPIED .* \d\.\d MB to brokers? [12]", chart)
    assert re.search(r"DELETED .* the replicas on broker 3", chart)
    assert re.search(r"\n +3 +2 -> 0 +1 -> 0\n", chart)


@pytest.mark.long
@pytest.mark.parametrize("is_external", [False, True])
def test_a_move_without_a_leader_is_not_planned_and_not_awaited(cli, up, apply, is_external):
    up("-n 2 --like-kafka --topic t:1:1")
    dead = cli("topics describe t --json").json["partitions"][0]["leader"]
    cli(f"kill {dead}")
    via = f"-b {cli('status --json').json['bootstrap']}" if is_external else ""
    planned = cli(f"reassign plan --topic t {via}")
    assert planned.json["partitions"] == []
    assert "the plan leaves out t/0: there is no leader to copy from" in planned.err
    applied = apply(via, t=[3 - dead])
    assert applied.code == 5
    assert f"broker {dead} is" in applied.err


@pytest.mark.long
def test_a_drain_that_cannot_copy_ends_and_names_the_repair(cli, up):
    up("-n 2 --topic t:2:1")
    cli("cut 1 2")
    drained = cli("remove 2 --drain")
    assert drained.code == 5
    assert "within" not in drained.err
    assert "brokerdemo heal" in drained.err


@pytest.mark.long
@pytest.mark.parametrize("setting", ["", "reassign.throttle.rate=20kB/s"])
def test_the_pause_of_a_throttled_copy_is_no_stall(cli, up, apply, setting):
    up("-n 2 --topic t:1:1" + (f" --set {setting}" if setting else ""))
    cli("produce t", (b"x" * 999 + b"\n") * 2_000)
    late = cli("remove 1 --drain --within 13s") if setting else apply("--throttle 20kB/s --within 13s", t=[2])
    assert late.code == 5
    assert cli("status --json").json["stalls"] == []


@pytest.mark.long
@pytest.mark.brokers(n=3, topics={"t": (3, 3)}, session_timeout="8s")
def test_steady_does_not_fail_for_leaders_that_cannot_return_in_time(brokers):
    async def return_late(cluster):
        async with trio.open_nursery() as nursery:
            await cluster.kill(1)
            nursery.start_soon(partial(cluster.steady, within="15s"))
            await trio.sleep(6)  # the broker's time away
            await cluster.restart(1)

    trio.run(return_late, brokers.aio)
    assert brokers.leader("t", 0) != 1


@pytest.mark.long
@pytest.mark.brokers(n=2, topics={"t": (1, 1)}, session_timeout="8s")
async def test_the_move_of_a_kafka_client_is_seen_without_a_command(brokers):
    await brokers.aio.fill("t", megabytes=3)
    other = 3 - brokers.aio.leader("t", 0)
    async with connected(parse_bootstrap(brokers.aio.bootstrap)) as admin:
        await admin.move({("t", 0): [other]}, 500_000)
    assert (await brokers.aio.event("replicas_copying"))["progress"]["destinations"] == [other]


@pytest.mark.long
def test_a_command_whose_effect_needs_a_further_step_names_it(cli, up, apply):
    up("-n 2 --like-kafka --topic t:6:2")
    assert cli("add").err.endswith("brokerdemo topics rebalance\n")
    assert "brokerdemo elect" not in cli("topics rebalance").err
    cli("restart 1")
    assert "brokerdemo elect" in cli("topics rebalance").err
    cli("elect")
    replicas = cli("topics describe t --json").json["partitions"][0]["replicas"]
    assert "does not lead t/0 yet" in apply(t=replicas[::-1]).err


@pytest.mark.processes
def test_racks_appear_beside_replicas(cli, up, apply):
    up("-n 3 --racks tundra,savanna --topic t:1:2 --set auto.replica.rebalance.enable=false")
    applied = apply(t=[1, 3])
    assert "puts all replicas of t/0 into the rack tundra" in applied.err
    assert cli("topics describe t").lines[1].endswith("tundra,tundra  all replicas are in one rack")
    assert "savanna" in cli("status").out
    cli("kill 1 3")
    assert [row["rack"] for row in cli("add 2 --json").json["added"]] == ["tundra", "tundra"]
    assert cli("add --rack steppe").out.endswith("rack steppe\n")
    assert cli("add --rack a,b").code == 2
