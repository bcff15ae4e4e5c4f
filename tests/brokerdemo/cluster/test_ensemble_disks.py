"""A member of an ensemble loses its disk, or cannot start because its data is damaged."""

import json
import shlex
from pathlib import Path

import pytest
import trio

import coordination
from brokerdemo.cluster import health, state_dir
from brokerdemo.cluster.processes.coordination_server import READY_WITHIN_S
from brokerdemo.cluster.repairs import next_steps
from brokerdemo.common.errors import ClusterError, Code
from tests.brokerdemo.cluster.conftest import Cluster, Up

pytestmark = pytest.mark.processes
WITHIN_MS = 30_000


@pytest.fixture
def cluster(up: Up, tmp_path: Path) -> Cluster:
    cluster = up(brokers=1, coordination=3, topics=(), session_timeout_ms=20_000, data=str(tmp_path / "data"))
    assert len(with_role(cluster, "follower")) == 2
    return cluster


def members(cluster: Cluster) -> dict:
    return cluster.call("status")["coordination"]["members"]


def with_role(cluster: Cluster, role: str) -> list[str]:
    return [name for name, member in members(cluster).items() if member.get("role") == role]


def database(tmp_path: Path, name: str) -> Path:
    return tmp_path / "data/coordination" / name.partition(":")[2] / "version-2"


def damage_log(tmp_path: Path, name: str) -> None:
    with max(database(tmp_path, name).glob("log.*")).open("r+b") as log:
        log.seek(40)
        log.write(b"\xff" * 16)


def wait_for(cluster: Cluster, event: str, name: str, since: int) -> dict:
    return cluster.call("await", event={"event": event, "process": name}, since=since, within_ms=WITHIN_MS)["event"]


def last_seq(cluster: Cluster) -> int:
    return cluster.call("events")["last_seq"]


def address(cluster: Cluster, name: str) -> str:
    return cluster.call("status")["coordination"]["connect"].split(",")[int(name.partition(":")[2]) - 1]


async def create(connect: str) -> None:
    async with coordination.connect(connect) as zk:
        await zk.create("/acknowledged", b"yes")


async def read(connect: str) -> bytes:
    async with coordination.connect(connect) as zk:
        return (await zk.get("/acknowledged"))[0]


@pytest.mark.parametrize("quiet_ms", [2_000, pytest.param(READY_WITHIN_S * 1200, marks=pytest.mark.long)])
def test_an_emptied_member_elects_none_that_lacks_a_write(cluster: Cluster, tmp_path: Path, quiet_ms: int) -> None:
    (leader,), (emptied, behind) = with_role(cluster, "leader"), with_role(cluster, "follower")
    addresses = {name: address(cluster, name) for name in (leader, emptied, behind)}
    cluster.call("inject", kind="cut", targets=behind, peers=[leader, emptied])
    trio.run(create, addresses[leader])
    cluster.call("pause", targets=leader)
    (marker := database(tmp_path, emptied) / "marker").touch()
    since = last_seq(cluster)
    cluster.call("kill", targets=emptied, damage="lose-disk", wait=False)
    started = wait_for(cluster, "process_started", emptied, since)
    assert not marker.exists()
    cluster.call("heal")

    # Only the paused leader has the write now, so it must not be emptied, and the others must wait for it.
    with pytest.raises(ClusterError, match="could delete the last copy of committed writes"):
        cluster.call("kill", targets=leader, damage="lose-disk")
    with pytest.raises(ClusterError) as caught:
        cluster.call("await", event={"event": "coordination_leading"}, since=since, within_ms=quiet_ms)
    assert caught.value.code == Code.TIMED_OUT
    cluster.call("resume", targets=leader)
    for name in (emptied, behind):
        wait_for(cluster, "coordination_following", name, since)
        assert trio.run(read, addresses[name]) == b"yes"
    assert members(cluster)[emptied]["pid"] == started["pid"]


def test_a_damaged_member_stays_down_until_the_named_remedy_is_applied(cluster: Cluster, tmp_path: Path) -> None:
    name = with_role(cluster, "follower")[0]
    trio.run(create, address(cluster, name))
    damage_log(tmp_path, name)
    since, remedy = last_seq(cluster), f"brokerdemo kill {name} --lose-disk"
    for verb in ("kill", "restart"):
        with pytest.raises(ClusterError, match=f"{name} cannot start, because its data is damaged") as caught:
            cluster.call(verb, targets=name, within_ms=WITHIN_MS)
        assert str(database(tmp_path, name)) in caught.value.why
        assert caught.value.do == remedy
    status = cluster.call("status")
    assert f"{name} is dead: it cannot start, because its data is damaged" in "\n".join(health.problems(status))
    assert next_steps(status) == [remedy]

    (fault,) = cluster.call("kill", targets=shlex.split(remedy)[2], damage="lose-disk", within_ms=WITHIN_MS)["faults"]
    assert fault["recovered"]
    wait_for(cluster, "coordination_following", name, since)
    assert trio.run(read, address(cluster, name)) == b"yes"
    assert health.problems(cluster.call("status")) == []
    events = map(json.loads, cluster.place.events.read_text().splitlines())
    starts = [event for event in events if event["event"] == "process_started" and event["seq"] > since]
    assert len(starts) == 3  # one for each command


@pytest.mark.long
def test_kill_reports_the_damage_whichever_member_the_supervisor_is_connected_to(
    cluster: Cluster, tmp_path: Path
) -> None:
    for number, name in enumerate(members(cluster)):
        cluster.call("topics_create", name=f"t{number}", partitions=1, rf=1)
        damage_log(tmp_path, name)
        with pytest.raises(ClusterError, match="its data is damaged"):
            cluster.call("kill", targets=name, within_ms=WITHIN_MS)
        cluster.call("kill", targets=name, damage="lose-disk", within_ms=WITHIN_MS)
        assert members(cluster)[name]["role"] == "follower"


def test_a_majority_keeps_its_disks_and_a_power_cut_does_not_apply(cluster: Cluster) -> None:
    before = members(cluster)
    with pytest.raises(ClusterError, match="could delete the last copy") as caught:
        cluster.call("kill", targets="coordination:1,coordination:2", damage="lose-disk")
    assert caught.value.why.endswith("coordination:3")
    with pytest.raises(ClusterError, match="applies to brokers only") as caught:
        cluster.call("kill", targets="coordination:1", damage="power-cut")
    assert caught.value.why == "a coordination server syncs every write"
    assert members(cluster) == before


@pytest.mark.long
def test_no_disk_is_given_up_while_a_majority_is_damaged(cluster: Cluster, tmp_path: Path) -> None:
    followers = with_role(cluster, "follower")
    for name in followers:
        damage_log(tmp_path, name)
        with pytest.raises(ClusterError, match="its data is damaged"):
            cluster.call("kill", targets=name, within_ms=WITHIN_MS)
    assert sorted(next_steps(cluster.call("status"))) == [f"brokerdemo logs {name}" for name in followers]
    with pytest.raises(ClusterError, match="could delete the last copy"):
        cluster.call("kill", targets=followers[0], damage="lose-disk")


@pytest.mark.long
def test_up_names_the_directory_of_a_damaged_member(cluster: Cluster, up: Up, tmp_path: Path) -> None:
    trio.run(create, address(cluster, "coordination:2"))
    cluster.call("down")
    state_dir.wait_released(cluster.place)
    damage_log(tmp_path, "coordination:2")
    options = {"brokers": 1, "coordination": 3, "topics": (), "data": str(tmp_path / "data")}
    with pytest.raises(ClusterError, match="coordination:2 cannot start") as caught:
        up(**options)
    assert caught.value.do.startswith(f"delete {database(tmp_path, 'coordination:2')},")
    database(tmp_path, "coordination:2").move(tmp_path / "damaged")
    cluster = up(**options)
    wait_for(cluster, "coordination_following", "coordination:2", 0)
    assert trio.run(read, address(cluster, "coordination:2")) == b"yes"


def test_the_only_server_keeps_its_disk(up: Up) -> None:
    cluster = up(brokers=1, topics=())
    pid = cluster.call("status")["coordination"]["pid"]
    with pytest.raises(ClusterError, match="the only coordination server cannot lose its disk"):
        cluster.call("kill", targets="coordination", damage="lose-disk")
    assert cluster.call("status")["coordination"]["pid"] == pid
