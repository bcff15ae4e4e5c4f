"""One path through each command that the demo does not need."""

import re
import shutil
from pathlib import Path

import pytest

from brokerdemo.cli import COMMANDS
from brokerdemo.common.errors import Code
from brokerdemo.exercise.texts import find
from brokerdemo.version import SERIES
from tests.docs.pages import blocks

pytestmark = pytest.mark.tour


def test_inject_faults_and_heal_them(up, brokerdemo):
    up("-n 3 --load 0")
    brokerdemo("pause 1 --no-wait")
    assert brokerdemo("ps --json").json["brokers"][0]["state"] == "paused"
    brokerdemo("resume 1")
    brokerdemo("cut 1 2")
    brokerdemo("slow 2 3 5ms")
    brokerdemo("disk 3 slow 5ms")
    brokerdemo("on Produce#1:after:drop")
    assert [fault["kind"] for fault in brokerdemo("status --json").json["faults"]] == ["cut", "slow", "disk", "request"]
    brokerdemo("heal")
    assert brokerdemo("status --json").json["faults"] == []


def test_inspect_a_failover(up, brokerdemo):
    up("-n 3 --load 0")
    brokerdemo("kill 2")
    assert "/workers/2" in brokerdemo("timeline").out
    assert "process_exited" in brokerdemo("events --since last-fault").out
    assert "broker 2" in brokerdemo("logs").out


def test_doctor_version_and_down(up, brokerdemo):
    up("-n 1 --load 0")
    assert "default: supervisor" in brokerdemo("doctor").out
    assert brokerdemo("version").out.startswith(f"brokerdemo {SERIES}.")
    brokerdemo("down")
    brokerdemo("status", exit_code=Code.NOT_FOUND)


def test_replace_a_broker(up, brokerdemo):
    up("-n 1 --load 0 --topic orders:1:1")
    brokerdemo("produce orders", stdin="paid\n")
    brokerdemo("add")
    Path("plan.json").write_text(brokerdemo("reassign plan --topic orders --brokers 2").out)
    brokerdemo("reassign apply plan.json")
    brokerdemo("remove 1")
    assert brokerdemo("zk ls /workers").json == [2]
    assert brokerdemo("consume orders --exit").lines == ["paid"]


def test_elect_the_preferred_leader(up, brokerdemo):
    up("-n 3 --load 0 --topic orders:1:3")
    brokerdemo("restart leader:orders/0")
    brokerdemo("elect orders")
    (partition,) = brokerdemo("topics describe orders --json").json["partitions"]
    assert partition["leader"] == partition["replicas"][0]


def test_reset_deletes_records_and_groups(up, brokerdemo):
    up("-n 1 --load 0 --topic orders:1:1")
    brokerdemo("produce orders", stdin="paid\n")
    assert brokerdemo("consume orders --group billing --exit").lines == ["paid"]
    assert brokerdemo("groups describe billing --json").json["partitions"][0]["offset"] == 1
    brokerdemo("reset")
    assert brokerdemo("consume orders --exit").lines == []
    assert brokerdemo("groups list --json").json["groups"] == []


def test_watch_finds_an_order_without_an_invoice(up, brokerdemo):
    up("-n 1 --load 0 --log-requests --topic orders:1:1 --topic invoices:1:1")
    brokerdemo("watch begin --expect invoices=orders")
    brokerdemo("produce orders", stdin="order-1\n")
    brokerdemo("consume orders --group billing --exit")
    assert brokerdemo("watch end --json", exit_code=Code.THRESHOLD).json["lost"] == 1


def test_run_gives_a_command_a_cluster(brokerdemo):
    brokerdemo("run -n 1 -- sh -c 'brokerdemo zk ls /workers > workers'")
    assert Path("workers").read_text() == "[1]\n"


def test_a_scenario_fails_if_the_recovery_is_too_slow(brokerdemo):
    Path("impatient.py").write_text("""
from brokerdemo.scenario import scenario

@scenario(brokers=3, thresholds={"writable_ms": "max<0.001"})
async def impatient(cluster):
    await cluster.writable(await cluster.kill("master"))
""")
    assert re.search(r"FAIL +writable_ms", brokerdemo("scenario run impatient.py", exit_code=Code.THRESHOLD).out)


def test_an_exercise_fails_until_it_is_solved(brokerdemo):
    shutil.copyfile(find("14").start, "controller.py")
    brokerdemo("exercise check 14 --seed 4", exit_code=Code.THRESHOLD)
    shutil.copyfile(find("14").solution, "controller.py")
    brokerdemo("exercise check 14 --seed 4")


def test_certify_passes_the_consumer_of_the_manual(brokerdemo):
    (source,) = (block for block in blocks("services.md") if block.startswith("# consumer.py"))
    Path("consumer.py").write_text(source)
    result = brokerdemo(
        "certify 'python consumer.py {bootstrap}' --topic orders --feed 100/s --fault kill_leader --json"
    )
    assert result.json["verdict"] == "passed"


def test_explore_finds_a_retry_that_duplicates_a_record(brokerdemo):
    Path("shop.py").write_text("""
import sys
from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": sys.argv[1]})
producer.produce("orders", b"paid")
producer.flush()
""")
    options = "--topic orders:1 --once --at Produce#1:after:drop --json"
    result = brokerdemo(f"explore 'python shop.py {{bootstrap}}' {options}", exit_code=Code.THRESHOLD)
    assert [point["twice"] for point in result.json["points"]] == [1]


def test_the_tour_has_every_command():
    source = "".join(path.read_text() for path in Path(__file__).parent.glob("*.py"))
    assert {"dashboard", *re.findall(r'brokerdemo\(\s*f?"(\w+)', source)} == set(COMMANDS)
