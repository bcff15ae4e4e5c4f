"""What the commands say about a damaged log, and how a user gets past it."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from brokerdemo.cli import faults
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import AsyncControlClient, ControlClient
from brokerdemo.cluster.state_dir import select
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.observation.waiting import NotInTime
from tests.brokerdemo.cli.conftest import Cli, Ran, stop_all_clusters

pytestmark = pytest.mark.processes


@pytest.fixture(autouse=True)
def no_cluster_is_left(home: Path) -> Iterator[None]:
    yield
    stop_all_clusters()


def said(ran: Ran) -> str:
    return " ".join((ran.out + ran.err).split())


def start(cli: Cli, brokers: int, replicas: int, options: str = "--load 0") -> None:
    """Start a cluster whose partition demo/0 has three batches of one record."""
    up = f"up -d -n {brokers} --base-port auto --topic demo:1:{replicas} --session-timeout 20s {options}"
    assert cli(up).code == 0
    for value in (b"first", b"second", b"third"):
        assert cli("produce demo", value).code == 0


def partition(cli: Cli) -> dict:
    return cli("status --json").json["topics"][0]["partitions"][0]


def damage_second_record(cli: Cli, broker: int) -> None:
    (data_dir,) = (row["data_dir"] for row in cli("status --json").json["brokers"] if row["id"] == broker)
    (path,) = Path(data_dir, "demo-0").glob("*.log")
    with path.open("r+b") as file:
        file.seek(file.read().index(b"second"))
        file.write(b"X")


def await_event(**fields: object) -> dict:
    return ControlClient(select("").socket_path).call(verbs.await_(event=fields, since=0, within_ms=30_000))["event"]


def wait(method: str) -> None:
    async def main() -> None:
        await getattr(Cluster(AsyncControlClient(select("").socket_path)), method)(within="500ms")

    trio.run(main)


def test_unavailable_records_are_named_until_an_election_gives_them_up(cli: Cli, tmp_path: Path) -> None:
    start(cli, brokers=2, replicas=1)
    leader = partition(cli)["leader"]
    damage_second_record(cli, leader)
    for command in ("consume demo -e", "consume demo -e -g shop"):
        consumed = cli(command)
        assert (consumed.code, consumed.lines) == (6, ["first"])
        assert "demo/0 is damaged at offset 1" in said(consumed)
        assert "brokerdemo consume demo -p 0 --from" in said(consumed)
    assert cli("consume demo -e -p 0 --from 2").lines == ["third"]

    await_unavailable()
    damaged = {"partition": "demo/0", "broker": leader, "offsets": [[1, 1]], "repair": "unavailable"}
    assert cli("status --json").json["damaged"] == [damaged]
    checked = cli("status --check")
    assert checked.code == 6
    assert f"demo/0 on broker {leader} is damaged at offset 1: no live replica has those records" in said(checked)
    assert "from a backup, or give those records up: brokerdemo elect --unclean demo/0" in said(checked)
    assert "still pending: the repair of the damaged log of demo/0" in said(cli("heal"))
    for method in ("in_sync", "steady", "heal"):
        with pytest.raises(NotInTime, match=f"the repair of the damaged log of demo/0 on broker {leader}"):
            wait(method)

    plan = tmp_path / "plan.json"
    plan.write_text(json.dumps({"partitions": [{"topic": "demo", "partition": 0, "replicas": [3 - leader]}]}))
    moved = cli(f"reassign apply {plan}")
    assert moved.code == 5
    assert "brokerdemo elect --unclean demo/0" in said(moved)
    assert "waits for the repair of the damaged log" in said(cli("reassign status"))

    for unnamed in ("elect --unclean", "elect --unclean demo"):
        assert "brokerdemo elect --unclean demo/0" in said(cli(unnamed))
    assert cli("status --json").json["damaged"] == [damaged]
    elected = cli("elect --unclean demo/0")
    assert (elected.code, elected.lines) == (0, ["demo/0  goes on without its damaged records"])
    assert "gave up records: demo/0 offsets 1 to 1" in said(elected)
    await_event(event="fault_recovered", fault="f1")
    assert "is in sync, without its damaged records" in said(timeline := cli("timeline f1"))
    assert "repaired" not in said(timeline)
    assert cli(f"reassign apply {plan}").code == 0
    assert "up to 1 acknowledged record of demo/0 is lost" in cli("timeline f1").lines
    assert cli("consume demo -e").lines == ["first", "third"]
    assert cli("status --check").code == 0
    again = cli("elect --unclean demo/0")
    assert (again.code, said(again)) == (0, "nothing to do")


def await_unavailable() -> None:
    async def main() -> None:
        await Cluster(AsyncControlClient(select("").socket_path)).until(
            lambda view: any(row["repair"] == "unavailable" for row in view.status.get("damaged", ())), "the report"
        )

    trio.run(main)


def test_damage_by_hand_has_a_timeline_from_its_detection(cli: Cli) -> None:
    start(cli, brokers=3, replicas=3)
    damage_second_record(cli, leader := partition(cli)["leader"])
    assert cli("consume demo -e").lines == ["first", "second", "third"]
    await_event(event="fault_recovered", fault="f1")
    stages = cli("timeline --json").json["log_repair"]
    assert 0 == stages["detected_ms"] < stages["new_leader_ms"] < stages["repaired_ms"]
    assert stages["new_leader"] != leader
    assert re.findall(r" ms  (damaged|[A-Z][A-Z ]+[A-Z]) ", cli("timeline").out) == [
        "DETECTED",
        "NEW LEADER",
        "REPAIRED",
    ]


def test_corrupt_damages_a_log_and_reports_its_repair_but_spares_the_last_copy(cli: Cli) -> None:
    start(cli, brokers=2, replicas=2, options="--load 0 --topic empty:1:2")
    assert "has no records of empty/0" in said(cli("disk leader:empty/0 corrupt"))
    leader = partition(cli)["leader"]
    corrupted = cli("disk leader:demo/0 corrupt --what segment")
    assert re.findall(r"s  (damaged|[A-Z][A-Z ]+[A-Z]) ", corrupted.out) == [
        "damaged",
        "DETECTED",
        "NEW LEADER",
        "REPAIRED",
    ]
    assert "offsets 0 to 2" in corrupted.out
    assert f"the log of demo/0 on broker {leader} is repaired and in sync after" in said(corrupted)
    assert cli("status --check").code == 0

    assert cli(f"kill {leader} --no-wait").code == 0
    refused = cli(f"disk {3 - leader} corrupt")
    assert (refused.code, "last whole copy of demo/0" in said(refused)) == (4, True)
    assert cli("consume demo -e").lines == ["first", "second", "third"]
    assert cli(f"disk {3 - leader} corrupt --what record --lose-data").code == 0
    assert cli("consume demo -e").code == 6
    assert cli(f"restart {leader}").code == 0
    assert cli("consume demo -e").lines == ["first", "second", "third"]


@pytest.mark.long
@pytest.mark.parametrize("is_dead", [False, True], ids=["running", "dead"])
@pytest.mark.parametrize("what", ["record", "index", "segment"])
def test_heal_waits_for_the_repair_of_damage_that_is_not_found_yet(cli: Cli, what: str, is_dead: bool) -> None:
    start(cli, brokers=3, replicas=3, options="--load 20")
    for _ in range(2):  # an index gets an entry after 4 kB
        assert cli("produce demo", b"x" * 5000).code == 0
    assert cli("restart 2").code == 0  # which writes the indexes

    async def main() -> None:
        cluster = Cluster(AsyncControlClient(select("").socket_path))
        if is_dead:
            await cluster.recovered(await cluster.terminate(2))
        async with cluster.disk(2, "corrupt", what=what) as fault:
            assert bool(fault.raw["log"]["offsets"]) == (what != "index")
        await cluster.heal()
        assert (await cluster.timeline(fault.id))["log_repair"]["detected_ms"] is not None
        assert (await cluster.recovered(fault)).metrics()["repair_ms"] > 0
        await cluster.check()

    trio.run(main)


@pytest.mark.long
def test_damage_that_nobody_has_found_counts_against_the_last_copy_until_it_is_gone(cli: Cli) -> None:
    start(cli, brokers=2, replicas=2, options="--load 0 --like-kafka")
    assert cli("disk leader:demo/0 corrupt --what record").code == 0
    assert cli("disk follower:demo/0 corrupt").code == 4
    assert cli("consume demo -e").code == 6
    assert cli(f"kill {partition(cli)['leader']} --lose-disk --no-wait").code == 0
    await_event(event="fault_unnoticed", fault="f1")
    assert "the damage is gone, without a repair" in said(cli("timeline f1"))


def test_the_scenario_measures_the_repair_and_is_refused_like_kafka(cli: Cli, tmp_path: Path) -> None:
    refused = cli("scenario run damaged_log --like-kafka")
    assert (refused.code, "damaged_log does not apply with --like-kafka" in said(refused)) == (11, True)
    ran = cli(f"scenario run damaged_log --repeat 1 --out {tmp_path} --threshold repair_ms:min>0")
    assert ran.code == 0, said(ran)


@pytest.mark.long
def test_soak_can_choose_the_fault(cli: Cli, tmp_path: Path) -> None:
    ran = cli(f"scenario run soak --for 8s --vary kinds=corrupt --out {tmp_path} --threshold repair_ms:min>0")
    assert ran.code == 0, said(ran)


@pytest.mark.long
def test_a_backup_ends_the_damage(cli: Cli) -> None:
    start(cli, brokers=1, replicas=1)
    (path,) = Path(cli("status --json").json["brokers"][0]["data_dir"], "demo-0").glob("*.log")
    backup = path.read_bytes()
    damage_second_record(cli, 1)
    await_unavailable()
    assert cli("kill 1 -s TERM --no-wait").code == 0
    await_event(event="process_exited", broker=1)
    path.write_bytes(backup)
    assert cli("restart 1").code == 0
    await_event(event="fault_recovered", fault="f1")
    assert cli("consume demo -e").lines == ["first", "second", "third"]
    assert cli("status --check").code == 0


@pytest.mark.long
def test_a_dead_replica_is_the_way_out_and_a_restart_or_a_drain_says_what_it_waits_for(cli: Cli) -> None:
    start(cli, brokers=4, replicas=3)
    assert cli("config set cluster reassign.delay.ms=600000").code == 0
    leader, whole, empty = partition(cli)["replicas"]
    assert cli(f"kill {whole} --no-wait").code == cli(f"kill {empty} --lose-disk --no-wait").code == 0
    damage_second_record(cli, leader)
    await_unavailable()
    assert f"start brokers {min(whole, empty)}" in said(cli("status"))
    assert "elect --unclean demo/0" not in said(cli("status"))

    restarted = cli(f"restart {empty}")
    assert restarted.code == 5
    assert "no live replica has those records" in said(restarted)
    assert f"brokerdemo restart {whole}" in said(restarted)
    assert cli(f"restart {whole}").code == 0
    assert cli("consume demo -e").lines == ["first", "second", "third"]


@pytest.mark.long
def test_a_drain_says_that_it_waits_for_a_repair(cli: Cli) -> None:
    start(cli, brokers=2, replicas=1)
    damage_second_record(cli, leader := partition(cli)["leader"])
    await_unavailable()
    drained = cli(f"remove {leader} --drain --within 3s")
    assert drained.code == 5
    assert "waits for the repair of the damaged log" in said(drained)


@pytest.mark.long
def test_like_kafka_the_consumer_finds_the_wrong_checksum(cli: Cli) -> None:
    start(cli, brokers=1, replicas=1, options="--load 0 --like-kafka")
    damage_second_record(cli, 1)
    consumed = cli("consume demo -e")
    assert (consumed.code, consumed.lines) == (6, ["first"])
    assert "CRC-32C" in said(consumed)
    assert "brokerdemo consume demo -p 0 --from 2" in said(consumed)


def test_corrupt_says_that_it_has_stopped_waiting_for_the_repair(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(faults, "REPAIR_WITHIN_MS", 200)
    start(cli, brokers=2, replicas=2)
    assert cli("cut 1 2").code == 0  # so that the repair cannot copy anything
    corrupted = cli("disk follower:demo/0 corrupt")
    assert "Stopped waiting for the repair after 200 ms. To look again: brokerdemo timeline f2" in said(corrupted)
    assert "is repaired" not in said(corrupted)
