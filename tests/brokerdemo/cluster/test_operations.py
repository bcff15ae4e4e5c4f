"""Tests of the supervisor's requests, on one real cluster that they all share."""

import os
import signal
import socket
import stat
import time
from collections.abc import Iterator
from typing import Any

import pytest
import trio
from kazoo.client import KazooClient

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.processes.host import start_time
from brokerdemo.common.errors import ClusterError, Code
from tests.brokerdemo.cluster.conftest import (
    Cluster,
    Launched,
    Up,
    check_stages,
    children_of,
    cluster_in,
    restored,
    states,
    wait_gone,
)
from tests.brokerdemo.observe.json_types import EVENT_TYPES, has_type

pytestmark = pytest.mark.processes

IMMEDIATE_LEADER_RETURN = {"leader.imbalance.check.interval.seconds": "0"}
"""Returns leadership to a restarted broker at once, so that the next test need not wait for it."""


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    # Even on a loaded machine, a session timeout this long cannot be mistaken for a death certificate.
    with cluster_in(tmp_path_factory.mktemp("home"), session_timeout_ms=20_000, racks=("a", "b"), seed=7) as cluster:
        cluster.call("config_set", scope="cluster", settings=IMMEDIATE_LEADER_RETURN)
        yield cluster


@pytest.fixture
def cluster(shared: Cluster) -> Cluster:
    return restored(shared)


def leaders(cluster: Cluster) -> dict[str, int]:
    found = cluster.call("status")
    return {f"{t['name']}/{p['partition']}": p["leader"] for t in found["topics"] for p in t["partitions"]}


def read_events(cluster: Cluster, since: int) -> list[dict[str, Any]]:
    with cluster.client.request("events", since=since) as lines:
        return list(lines)


# --- the started cluster


def test_up_reports_its_steps_and_agrees_with_status(up: Up) -> None:
    cluster = up(session_timeout_ms=20_000, racks=("a", "b"))  # other tests replace the shared cluster's controller
    assert [step["step"]["name"] for step in cluster.steps[:-1]] == [
        "coordination",
        "brokers 1-3",
        "controller",
        "topic demo",
    ]
    assert cluster.result["topics"] == [{"name": "demo", "partitions": 6, "rf": 3}]
    status = cluster.call("status")
    assert [b["state"] for b in status["brokers"]] == ["live"] * 3
    assert [b["rack"] for b in status["brokers"]] == ["a", "b", "a"]
    assert status["controller"] == cluster.result["controller"]
    assert [p["leader"] in range(1, 4) for p in status["topics"][0]["partitions"]] == [True] * 6
    for broker in status["brokers"]:  # each broker listens on the port that status reports
        with socket.create_connection((broker["host"], broker["port"]), timeout=5):
            pass


def test_what_is_on_disk_is_private_and_holds_no_secret(cluster: Cluster) -> None:
    place = cluster.place
    assert stat.S_IMODE(place.state_dir.stat().st_mode) == 0o700
    assert stat.S_IMODE(place.socket_path.stat().st_mode) == 0o600
    assert stat.S_IMODE(place.socket_path.parent.stat().st_mode) == 0o700
    assert stat.S_IMODE(place.cluster_json.stat().st_mode) == 0o600
    for path in (place.cluster_json, place.events, place.supervisor_log, place.broker_dir(1) / "log.ndjson"):
        assert "password" not in path.read_text()


def test_every_process_has_its_own_session(cluster: Cluster) -> None:
    ours = os.getsid(0)
    sessions = {name: os.getsid(pid) for name, (pid, _) in cluster.processes().items()}
    assert ours not in sessions.values()
    assert len(set(sessions.values())) == len(sessions)


def test_a_second_cluster_with_the_same_name_is_rejected(cluster: Cluster) -> None:
    with pytest.raises(ClusterError, match='"default" is already running') as caught:
        Launched().up(brokers=1)
    assert caught.value.code == Code.CONFLICT
    assert str(cluster.processes()["supervisor"][0]) in caught.value.what


# --- signals, restarts, settings and topics


def test_kill_restart_and_kill_again(cluster: Cluster) -> None:
    before = leaders(cluster)
    controller = cluster.call("status")["controller"]["id"]
    worker = next(b for b in before.values() if b != controller)

    (fault,) = cluster.call("kill", targets=worker)["faults"]
    check_stages(fault, 10_000)
    assert fault["detected_by"] == "certificate"
    assert fault["roles"] == ["leader", "follower"]
    assert fault["led"] == sorted(name for name, leader in before.items() if leader == worker)
    assert {f"{m['topic']}/{m['partition']}" for m in fault["moved"]} == set(fault["led"])
    assert fault["new_controller"]["id"] == controller
    assert fault["degraded"]["offline"] == 0
    assert fault["degraded"]["under_replicated"] > 0
    assert worker not in leaders(cluster).values()
    assert states(cluster)[worker] == "dead"

    with pytest.raises(ClusterError, match=f"broker {worker} is already dead") as caught:
        cluster.call("kill", targets=worker)
    assert caught.value.code == Code.CONFLICT

    port = next(b["port"] for b in cluster.call("status")["brokers"] if b["id"] == worker)
    done = cluster.call("restart", targets=worker)["restarted"][0]
    assert done["in_sync_ms"] >= done["registered_ms"] > 0
    status = cluster.call("status")
    assert next(b["port"] for b in status["brokers"] if b["id"] == worker) == port
    assert [b["state"] for b in status["brokers"]] == ["live"] * 3
    assert all(set(p["isr"]) == set(p["replicas"]) for p in status["topics"][0]["partitions"])

    (fault,) = cluster.call("kill", targets="controller")["faults"]
    check_stages(fault, 10_000)
    assert fault["detected_by"] == "certificate"
    assert fault["target"] == controller
    assert "controller" in fault["roles"]
    assert fault["new_controller"]["epoch"] == fault["controller_before"]["epoch"] + 1
    assert cluster.call("timeline", fault="last")["stages_ms"] == fault["stages_ms"]


def test_kill_the_controller_and_another_broker_at_once(cluster: Cluster) -> None:
    faults = cluster.call("kill", targets=["controller", "random"])["faults"]
    assert len(faults) == 2
    for fault in faults:
        check_stages(fault, 10_000)
    gone = {fault["target"] for fault in faults}
    assert not gone & set(leaders(cluster).values())


def test_a_short_pause_causes_no_failover(cluster: Cluster) -> None:
    (fault,) = cluster.call("pause", targets=2, for_ms=150, wait=True)["faults"]
    assert fault["recovered"] is True
    assert fault["detected_by"] is None
    assert fault["healed_ms"] >= 150
    assert states(cluster)[2] == "live"


def test_sigterm_is_detected_as_a_controlled_shutdown(cluster: Cluster) -> None:
    (fault,) = cluster.call("kill", targets="leader", signal="TERM")["faults"]
    assert fault["detected_by"] == "goodbye"
    check_stages(fault, 10_000)


def test_sessions_survive_a_kill_of_the_coordination_server(cluster: Cluster) -> None:
    before = cluster.call("status")
    (fault,) = cluster.call("kill", targets="coordination")["faults"]
    assert fault["recovered"] is True
    assert fault["target"] == "coordination"
    assert fault["detected_by"] == "exit"
    assert fault["stages_ms"]["serving"] > fault["stages_ms"]["detected"] > 0
    assert (fault["lost_brokers"], fault["new_controller"]) == ([], fault["controller_before"])
    after = cluster.call("status")
    assert after["topics"] == before["topics"]
    assert after["controller"] == before["controller"]
    assert [b["epoch"] for b in after["brokers"]] == [b["epoch"] for b in before["brokers"]]
    assert after["coordination"]["connect"] == before["coordination"]["connect"]
    assert after["coordination"]["pid"] != before["coordination"]["pid"]
    done = cluster.call("restart", targets="coordination")["restarted"][0]
    assert done["ready_ms"] > 0
    assert cluster.call("status")["topics"] == before["topics"]


def test_rolling_restart_keeps_ids_ports_and_owners(cluster: Cluster) -> None:
    before = cluster.call("status")["brokers"]
    steps: list[dict[str, Any]] = []
    since = cluster.call("events")["last_seq"]
    done = cluster.client.call("restart", steps.append, targets="all", rolling=True)["restarted"]
    assert [change["broker"] for change in done] == [1, 2, 3]
    assert [s["step"]["name"] for s in steps] == ["stopped", "in sync"] * 3
    after = cluster.call("status")["brokers"]
    assert [(b["id"], b["port"]) for b in after] == [(b["id"], b["port"]) for b in before]
    assert all(new["epoch"] > old["epoch"] for new, old in zip(after, before, strict=True))
    lost = [e["event"] for e in read_events(cluster, since) if e["event"]["event"] == "broker_lost"]
    assert {e["by"] for e in lost} <= {"goodbye", "bounced"}


def test_a_broker_killed_from_outside_is_a_fault_too(cluster: Cluster) -> None:
    pid = cluster.processes()["broker 2"][0]
    since = cluster.call("events")["last_seq"]
    os.kill(pid, signal.SIGKILL)
    recovered = cluster.call("await", event={"event": "fault_recovered"}, since=since, within_ms=10_000)["event"]
    fault = cluster.call("timeline", fault=recovered["fault"])
    assert fault["kind"] == "exit"
    assert fault["target"] == 2
    assert fault["detected_by"] == "certificate"
    assert "without a command" in fault["notes"][-1]


def test_config_reaches_every_broker(cluster: Cluster) -> None:
    done = cluster.call("config_set", scope="cluster", settings={"reassign.delay.ms": "2500"})
    assert [change["broker"] for change in done["applied"]] == [1, 2, 3]
    assert all(change["delay_ms"] > 0 for change in done["applied"])
    found = cluster.call("config_get", scope="topic:demo", key="reassign.delay.ms")
    assert [(setting["value"], setting["default"], setting["source"]) for setting in found["settings"]] == [
        ("2500", "10000", "/config/cluster")
    ]
    for scope, settings, code in (
        ("everything", {"log.level": "info"}, Code.USAGE),
        ("broker:2", {"log.level": "loud"}, Code.USAGE),
        ("broker:77", {"log.level": "info"}, Code.NOT_FOUND),
        ("topic:nowhere", {"reassign.delay.ms": "1"}, Code.NOT_FOUND),
        ("cluster", {"num.partitions": None}, Code.NOT_FOUND),
    ):
        with pytest.raises(ClusterError) as caught:
            cluster.call("config_set", scope=scope, settings=settings)
        assert caught.value.code == code
    assert cluster.call("config_get", scope="cluster")["config"]["reassign.delay.ms"] == "2500"


def test_an_invalid_setting_from_another_client_does_not_block_valid_ones(cluster: Cluster) -> None:
    client = KazooClient(cluster.call("status")["coordination"]["connect"])
    client.start()
    try:
        since = cluster.call("events")["last_seq"]
        client.set("/config/cluster", b'{"version":1,"config":{"reasign.delay.ms":"0","log.level":"debug"}}')
        cluster.call("await", event={"event": "config_applied", "broker": 2}, since=since)
    finally:
        client.stop()
        client.close()
    done = cluster.call("config_set", scope="cluster", settings={"log.level": "info"})
    assert [change["broker"] for change in done["applied"]] == [1, 2, 3]
    assert {rejected["key"] for rejected in done["rejected"]} == {"reasign.delay.ms"}
    assert {rejected["key"] for rejected in cluster.call("status")["config_rejected"]} == {"reasign.delay.ms"}
    cluster.call("config_set", scope="cluster", settings={"reasign.delay.ms": None, **IMMEDIATE_LEADER_RETURN})
    assert cluster.call("status")["config_rejected"] == []


def test_topics(cluster: Cluster) -> None:
    assert [t["name"] for t in cluster.call("topics_list")["topics"]] == ["demo"]
    made = cluster.call("topics_create", name="orders", partitions=4, rf=2)
    assert len(made["partitions"]) == 4
    for wrong, code in (
        ({"name": "orders"}, Code.CONFLICT),
        ({"name": "a/b"}, Code.USAGE),
        ({"name": "big", "rf": 6}, Code.USAGE),
    ):
        with pytest.raises(ClusterError) as caught:
            cluster.call("topics_create", **wrong)
        assert caught.value.code == code
    assert cluster.call("topics_describe", name="orders")["partitions"] == made["partitions"]
    cluster.call("topics_delete", name="orders")
    with pytest.raises(ClusterError, match="no topic orders") as caught:
        cluster.call("topics_describe", name="orders")
    assert caught.value.code == Code.NOT_FOUND


# --- concurrent commands


def test_concurrent_restarts_of_one_broker_are_serialised(cluster: Cluster) -> None:

    async def restart_both() -> list[int]:
        pids: list[int] = []
        client = AsyncControlClient(cluster.place.socket_path)

        async def restart() -> None:
            pids.append((await client.call("restart", targets=2))["restarted"][0]["pid"])

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(restart)
        return pids

    pids = trio.run(restart_both)
    assert len(set(pids)) == 3
    status = cluster.call("status")
    assert status["brokers"][1]["pid"] == pids[-1]
    assert set(children_of(status["supervisor"]["zygote_pid"])) >= {pids[-1]}
    assert not set(children_of(status["supervisor"]["zygote_pid"])) & set(pids[:-1])


def test_a_broker_that_is_being_restarted_cannot_be_killed(cluster: Cluster) -> None:
    """The zygote is paused, so the broker's old process has exited and the new one cannot be forked yet."""
    zygote = cluster.call("status")["supervisor"]["zygote_pid"]
    pid = cluster.call("status")["brokers"][1]["pid"]
    old = {"broker 2": (pid, start_time(pid))}
    os.kill(zygote, signal.SIGSTOP)
    with cluster.client.request("restart", targets=2) as steps:
        try:
            assert not wait_gone(old, within_s=20)
            with pytest.raises(
                ClusterError, match=r"broker 2 is being changed by another command \(restart\)"
            ) as caught:
                cluster.call("kill", targets=2)
        finally:
            os.kill(zygote, signal.SIGCONT)
        assert caught.value.code == Code.CONFLICT
        assert "stopped" in [message["step"]["name"] for message in steps if "step" in message]
        assert steps.result["restarted"][0]["broker"] == 2


# --- network faults


def test_a_network_fault_is_listed_until_it_is_healed(cluster: Cluster) -> None:
    (fault,) = cluster.call(verbs.fault("cut", targets="coordination", peers=1, one_way=True))["faults"]
    told = {"fault": fault["fault"], "kind": "cut", "target": 1, "peers": ["coordination"], "direction": "in"}
    assert told.items() <= fault.items()
    assert cluster.call("status")["faults"] == [told]
    assert cluster.call("heal", faults=["last"]) == {"healed": [fault["fault"]]}
    assert cluster.call("heal", faults=[fault["fault"]]) == {"healed": []}
    assert cluster.call("status")["faults"] == []
    assert cluster.call("timeline", fault=fault["fault"])["healed_ms"] > 0


def test_a_fault_heals_after_its_time(cluster: Cluster) -> None:
    (fault,) = cluster.call(verbs.fault("slow", targets=1, peers="2,clients", delay_ms=5, for_ms=30))["faults"]
    cluster.call("await", event={"event": "fault_healed", "fault": fault["fault"]}, since=0, within_ms=5_000)
    assert cluster.call("status")["faults"] == []


@pytest.mark.parametrize(
    ("request_", "code", "what"),
    [
        ({"targets": 1, "peers": 1}, Code.USAGE, "there is no link between 1 and 1"),
        ({"targets": "coordination", "peers": "clients"}, Code.USAGE, "there is no link"),
        ({"targets": 1, "peers": 77}, Code.NOT_FOUND, "broker 77 does not exist"),
    ],
)
def test_links_that_do_not_exist(cluster: Cluster, request_: dict[str, Any], code: Code, what: str) -> None:
    with pytest.raises(ClusterError, match=what) as caught:
        cluster.call(verbs.fault("cut", **request_))
    assert caught.value.code == code


@pytest.mark.parametrize(
    ("request_", "what"),
    [
        ({"kind": "disk full", "peers": 2}, "disk full takes no peers"),
        ({"kind": "disk slow"}, "disk slow needs the delay"),
        ({"kind": "pause"}, "pause is not a fault of links or a disk"),
        ({"kind": "power-cut", "for_ms": 5}, "power-cut takes no duration"),
    ],
)
def test_inject_refuses_what_it_would_not_apply(cluster: Cluster, request_: dict[str, Any], what: str) -> None:
    before = cluster.call("status")["last_fault"]
    with pytest.raises(ClusterError, match=what) as caught:
        cluster.call("inject", targets=1, **request_)
    assert (caught.value.code, cluster.call("status")["last_fault"]) == (Code.USAGE, before)


def connect_once_listening(port: int) -> socket.socket:
    """Connect to a broker that is starting. No event reports that it listens before it has registered."""
    deadline_s = time.monotonic() + 30
    while True:
        try:
            return socket.create_connection(("127.0.0.1", port), timeout=10)
        except ConnectionRefusedError:
            assert time.monotonic() < deadline_s, f"nothing listens on port {port}"
            time.sleep(0.02)


def test_a_broker_without_metadata_closes_client_connections(cluster: Cluster) -> None:
    """librdkafka forgets every broker that a Metadata response omits, and never reconnects after an empty one."""
    port = next(broker["port"] for broker in cluster.call("status")["brokers"] if broker["id"] == 2)
    cluster.call(verbs.fault("cut", targets=2, peers="coordination"))
    cluster.call("kill", targets=2, wait=False)  # a controlled shutdown would wait for the coordination service
    with pytest.raises(ClusterError, match="did not register"):
        cluster.call("restart", targets=2, within_ms=500)
    with connect_once_listening(port) as connection:
        connection.sendall(bytes.fromhex("0000000f 0003 0001 00000001 0001 78 ffffffff"))  # Metadata 1, all topics
        assert connection.recv(4096) == b""
    cluster.call("heal")
    cluster.call("restart", targets=2)


# --- events


def test_events_have_their_declared_types(cluster: Cluster) -> None:
    """This runs last, so that it also sees the events of all other tests in this module."""
    cluster.call("load", rate_per_s=20)
    cluster.call("kill", targets="controller")
    cluster.call("load", rate_per_s=0)
    events = [line["event"] for line in read_events(cluster, 0)]
    assert {"broker_lost", "assignment_written", "records_checked"} <= {event["event"] for event in events}
    assert [event for event in events if not has_type(event, EVENT_TYPES[event["event"]])] == []


def test_a_brief_status_has_the_addresses_and_no_partitions(cluster: Cluster) -> None:
    whole, brief = cluster.call("status"), cluster.call("status", brief=True)
    assert [broker["port"] for broker in brief["brokers"]] == [broker["port"] for broker in whole["brokers"]]
    assert whole["topics"]
    assert brief["topics"] == brief["internal_topics"] == []
