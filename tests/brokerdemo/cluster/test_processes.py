"""Tests that a cluster leaves no process or file behind, however it is started, stopped or killed."""

import json
import os
import signal
import socket
import subprocess
import sys

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.processes import fork_server, launcher
from brokerdemo.cluster.processes.fork_server import ForkServer
from brokerdemo.cluster.processes.host import start_time
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster
from tests.brokerdemo.cluster.conftest import HAS_PROC, Up, alive, wait_gone
from tests.brokerdemo.cluster.ports import are_free

needs_proc = pytest.mark.skipif(not HAS_PROC, reason="only /proc tells when a process started, and who has a port")


@pytest.mark.processes
@needs_proc
def test_a_killed_supervisor_leaves_no_orphan_and_the_next_start_cleans_up(up: Up) -> None:
    cluster = up(brokers=2, topics=())
    cluster.call("pause", targets=2)
    processes = cluster.processes()
    assert len(processes) == 5  # supervisor, zygote, coordination server, two brokers
    os.kill(processes["supervisor"][0], signal.SIGKILL)
    assert wait_gone(processes) == {}
    assert not state_dir.is_running(cluster.place)
    with pytest.raises(ClusterError, match="its supervisor was killed"):
        state_dir.select("default")

    # Pretend that one process has survived, and that another process has reused a pid.
    bystander, orphan = (subprocess.Popen(["sleep", "60"]) for _ in range(2))
    known = json.loads(cluster.place.cluster_json.read_text())
    known["processes"] = [
        {"name": "broker 1", "pid": orphan.pid, "start_time": start_time(orphan.pid)},
        {"name": "broker 2", "pid": bystander.pid, "start_time": 1},
    ]
    cluster.place.cluster_json.write_text(json.dumps(known))
    try:
        again = up(brokers=1, topics=())
        assert again.steps[0]["step"]["name"] == "stale state"
        assert "killed 1 of its processes" in again.steps[0]["step"]["detail"]
        assert orphan.wait(timeout=5) == -signal.SIGKILL
        assert bystander.poll() is None
        assert again.call("status")["controller"] == {"id": 1, "epoch": 1}
    finally:
        for process in (bystander, orphan):
            process.kill()
            process.wait()


@pytest.mark.processes
def test_zygote_killed_with_a_paused_broker_leaves_no_orphan(up: Up) -> None:
    cluster = up(brokers=2, topics=())
    cluster.call("pause", targets=1)
    processes = cluster.processes()
    os.kill(processes["zygote"][0], signal.SIGKILL)
    assert wait_gone(processes) == {}
    assert not cluster.place.socket_path.exists()


@pytest.mark.processes
@needs_proc
def test_a_busy_port_names_its_owner(up: Up) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        with pytest.raises(ClusterError, match=f"port {port} is in use by pid {os.getpid()} ") as caught:
            up(brokers=1, base_port=port)
    assert caught.value.code == Code.CONFLICT
    assert "--base-port auto" in caught.value.do
    assert not state_dir.is_running(state_dir.layout())


@pytest.mark.long
def test_the_ports_of_an_ensemble_lie_before_those_of_the_brokers(up: Up) -> None:
    base = next(port for port in range(14_100, 18_000, 50) if are_free(range(port - 3, port + 2)))
    cluster = up(brokers=2, coordination=3, base_port=base, topics=())
    assert cluster.call("status")["coordination"]["connect"].endswith(f"127.0.0.1:{base - 1}")
    assert [broker["port"] for broker in cluster.call("status")["brokers"]] == [base, base + 1]


@pytest.mark.long
def test_an_unreachable_external_service_fails_the_start(up: Up) -> None:
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))  # bound but not listening, so connections are refused
        with pytest.raises(ClusterError) as caught:
            up(brokers=1, connect=f"127.0.0.1:{nobody.getsockname()[1]}", ready_within_ms=1_000)
    assert caught.value.code in (Code.ENVIRONMENT, Code.TIMED_OUT)


@pytest.mark.long
@pytest.mark.parametrize("is_ready", [False, True])
def test_an_aborted_start_stops_all_processes(home: object, is_ready: bool) -> None:
    """This also holds if the cluster is ready but the launcher has not read that yet."""
    starting = launcher.start(UpOptions(base_port=0, brokers=2))
    assert next(starting)["step"]["name"] == "coordination"
    place = state_dir.layout()
    if is_ready:
        ControlClient(place.socket_path).call("await", event={"event": "cluster_ready"}, since=0)
    starting.close()
    assert not state_dir.is_running(place)
    left = {p["name"]: (p["pid"], p["start_time"]) for p in state_dir.read_cluster_json(place).get("processes", ())}
    assert wait_gone(left) == {}


@pytest.mark.processes
def test_a_fork_server_starts_clusters_that_outlive_it_and_waits_for_an_aborted_start(home: object) -> None:
    forks = ForkServer()
    aborted = launcher.start(UpOptions(name="aborted", base_port=0, brokers=1), forks.fork)
    next(aborted)
    aborted.close()
    assert not state_dir.is_running(state_dir.layout("aborted"))
    with fresh_cluster(UpOptions(name="forked", base_port=0, brokers=2), forks.fork) as name:
        forks.close()
        place = state_dir.layout(name)
        for verb in ("kill", "restart"):
            ControlClient(place.socket_path).call(verb, targets=1)
        left = {p["name"]: (p["pid"], p["start_time"]) for p in state_dir.read_cluster_json(place)["processes"]}
    assert wait_gone(left) == {}


@pytest.mark.processes
@needs_proc
def test_a_start_fails_with_an_error_if_the_fork_server_has_died(home: object) -> None:
    forks = ForkServer()
    os.kill(forks._pid, signal.SIGKILL)
    os.waitid(os.P_PID, forks._pid, os.WEXITED | os.WNOWAIT)
    with pytest.raises(ClusterError, match="ended while it was starting"):
        next(launcher.start(UpOptions(base_port=0), forks.fork))
    forks.close()


CALLER = """
import json, os, pathlib, resource, socket
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.processes import fork_server, host
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster

def start(name):
    os.mkdir(name)
    os.chdir(name)
    os.environ["BROKERDEMO_HOME"] = os.path.abspath("home")
    with fresh_cluster(UpOptions(name=name, base_port=0, brokers=1, topics=())):
        processes = state_dir.read_cluster_json(state_dir.layout(name))["processes"]
        pid, server = processes[0]["pid"], fork_server._shared._pid
        assert os.readlink(f"/proc/{pid}/cwd") == os.getcwd()
        assert resource.prlimit(pid, resource.RLIMIT_CPU) == resource.getrlimit(resource.RLIMIT_CPU)
        if name == "variable":
            assert b"NEW_VARIABLE=1" in pathlib.Path(f"/proc/{pid}/environ").read_bytes()
            processes.append({"name": "fork server", "pid": server, "start_time": host.start_time(server)})
            print(json.dumps(processes), flush=True)
            os.kill(os.getpid(), 9)
    return server

socket.setdefaulttimeout(60)
assert start("first") == start("second")
resource.setrlimit(resource.RLIMIT_CPU, (1000, 1000))
start("limit")
os.environ["NEW_VARIABLE"] = "1"
start("variable")
"""


@pytest.mark.long
@pytest.mark.processes
@needs_proc
def test_forked_clusters_get_the_current_state_of_their_caller_and_end_with_it(tmp_path) -> None:
    done = subprocess.run([sys.executable, "-c", CALLER], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == -signal.SIGKILL, done.stderr
    assert wait_gone({p["name"]: (p["pid"], p["start_time"]) for p in json.loads(done.stdout)}) == {}


@pytest.mark.processes
def test_down_keeps_the_data_on_request_and_stops_paused_brokers_gracefully(up: Up) -> None:
    first = up(brokers=2)
    first.call("topics_create", name="orders", partitions=2, rf=2)
    before = first.call("topics_describe", name="orders")["partitions"]
    with first.client.request("down", keep_data=True) as answers:
        assert answers.result["cluster"] == "default"
        state_dir.wait_released(first.place)

    cluster = up(brokers=2)
    assert cluster.result["topics"][0]["existed"] is True
    after = cluster.call("topics_describe", name="orders")["partitions"]
    assert [p["replicas"] for p in after] == [p["replicas"] for p in before]
    assert cluster.result["controller"]["epoch"] > first.result["controller"]["epoch"]

    cluster.call("pause", targets=1)
    processes = cluster.processes()
    with cluster.client.request("down") as answers:
        steps = [answer["step"]["detail"] for answer in answers]
        assert answers.result["killed"] == []  # paused brokers get SIGCONT first, so they handle SIGTERM
        state_dir.wait_released(cluster.place)
    assert sorted(steps) == ["broker 1", "broker 2", "coordination server"]
    assert wait_gone(processes) == {}
    assert not cluster.place.cluster_json.exists()
    assert not cluster.place.socket_path.exists()
    assert cluster.place.coordination_dir.exists(), "kept data stays kept"


@pytest.mark.processes
def test_sigterm_to_the_supervisor_stops_the_cluster(up: Up) -> None:
    cluster = up(brokers=1, topics=())
    processes = cluster.processes()
    os.kill(processes["supervisor"][0], signal.SIGTERM)
    assert wait_gone(processes) == {}
    assert not cluster.place.cluster_json.exists()


@needs_proc
def test_alive_detects_a_reused_pid() -> None:
    started = start_time(os.getpid())
    assert started is not None
    assert alive((os.getpid(), started))
    assert not alive((os.getpid(), started + 1))


def test_the_fork_server_needs_no_right_to_change_a_priority(monkeypatch):
    def deny(*_arguments):
        raise PermissionError

    monkeypatch.setattr(os, "nice", deny)
    monkeypatch.setattr(os, "setpriority", deny)
    assert fork_server._inherited_state() == fork_server._inherited_state()


@pytest.mark.processes
def test_a_forked_child_finds_its_modules_imported_and_its_codecs_compiled() -> None:
    code = """
import socket, sys
from brokerdemo.cluster.processes import zygote
zygote.initialize(is_shared=True)
sys.addaudithook(lambda event, arguments: event in ("import", "compile", "subprocess.Popen") and print(event))
import brokerdemo.broker.main, brokerdemo.cluster.prober.main, brokerdemo.cluster.supervisor
from brokerdemo.kafka.api.fetch import FETCH, FetchRequest
FETCH.write_request(FETCH.sent_version, FetchRequest(max_wait_ms=0, min_bytes=0, topics=[]), [])
socket.getaddrinfo("127.0.0.1", 0)
print(bool(brokerdemo.version.version()))
"""
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "True\n"


@pytest.mark.processes
def test_a_broker_inherits_no_large_modules_that_it_does_not_use() -> None:
    code = """
import sys
from brokerdemo.cluster.processes import zygote
zygote.initialize()
unused = {"brokerdemo.cluster.supervisor", "coordination.server.main", "asyncio", "email"}
unused |= {"brokerdemo.common.event_types", "brokerdemo.cluster.up_options", "difflib", "fractions"}
print(*sys.modules.keys() & {"brokerdemo.broker.main", *unused})
"""
    imported = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    assert imported.split() == ["brokerdemo.broker.main"]
