"""End-to-end tests of the commands and their exit codes against a real cluster."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from kazoo.client import KazooClient

from brokerdemo.cluster.control_socket.client import ControlClient
from tests.brokerdemo.cli.conftest import Cli, Ran, environ_of, in_a_process, stop_all_clusters

pytestmark = pytest.mark.processes

Run = Callable[..., Ran]
BROKERDEMO = (sys.executable, "-m", "brokerdemo")


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The BROKERDEMO_HOME for this module. Clusters that are still running at the end are killed."""
    home = tmp_path_factory.mktemp("home")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BROKERDEMO_HOME", str(home))
        yield home
        stop_all_clusters()


def words_of(line: str | list[str]) -> list[str]:
    return line.split() if isinstance(line, str) else line


@pytest.fixture(scope="module")
def shell(home: Path) -> Run:
    """A function that runs a command in a subprocess."""
    return lambda line: in_a_process(home, [*BROKERDEMO, *words_of(line)])


@pytest.fixture(scope="module")
def up(home: Path, shell: Run) -> Ran:
    """Start the module's cluster of three brokers on free ports, and return the output of `up`."""
    earlier = home / "clusters" / "default" / "coordination.log"
    earlier.parent.mkdir(parents=True)
    earlier.write_text("a line of an earlier cluster\n")
    ran = shell("up -n 3 -d --base-port auto --topic demo:6:3 --session-timeout 20s --json")
    assert ran.code == 0, ran.err
    return ran


@pytest.fixture
def whole(cli: Cli, up: Ran) -> Iterator[None]:
    """Restart any dead brokers after the test."""
    yield
    status = cli("status --json").json
    # A broker that was just killed is `suspect` until its exit is detected, and needs a restart too.
    hit = [str(broker["id"]) for broker in status["brokers"] if broker["state"] != "live"]
    if hit:
        assert cli(["restart", ",".join(hit)]).code == 0


def steps_of(ran: Ran) -> list[dict[str, Any]]:
    return [json.loads(line) for line in ran.lines]


# --- up


def test_up_reports_each_step_and_then_the_cluster(up: Ran) -> None:
    *steps, last = steps_of(up)
    assert [step["step"]["name"] for step in steps] == ["coordination", "brokers 1-3", "controller", "topic demo"]
    assert last["schema"] == "brokerdemo.up/1"
    assert len(last["brokers"]) == 3
    assert 0 < max(last["where_ms"].values()) <= last["ms"] + 1
    assert last["controller"]["epoch"] == 1
    assert last["bootstrap"].split(",") == [f"127.0.0.1:{broker['port']}" for broker in last["brokers"]]


def test_up_again_is_a_conflict(shell: Run, up: Ran) -> None:
    ran = shell("up -n 3 -d --base-port auto")
    assert ran.code == 4
    assert 'cluster "default" is already running' in ran.err
    assert "try: " in ran.err


def test_a_busy_port_is_a_conflict(shell: Run, up: Ran) -> None:
    port = steps_of(up)[-1]["brokers"][0]["port"]
    ran = shell(["up", "-n", "1", "-d", "--name", "second", "--base-port", str(port)])
    assert ran.code == 4
    assert f"port {port} is in use" in ran.err


def test_status_json_fields(cli: Cli, up: Ran) -> None:
    found = cli("status --json").json
    assert found["schema"] == "brokerdemo.status/1"
    assert found["cluster"] == "default"
    assert found["uptime_ms"] > 0
    assert re.fullmatch(r"127\.0\.0\.1:\d+", found["coordination"]["connect"])
    assert found["coordination"]["mode"] == "embedded"
    assert set(found["controller"]) >= {"id", "epoch"}
    assert [broker["id"] for broker in found["brokers"]] == [1, 2, 3]
    for broker in found["brokers"]:
        assert {"id", "state", "pid", "host", "port", "epoch", "leads", "follows"} <= set(broker)
        assert broker["state"] in ("live", "suspect", "dead", "paused")
        os.kill(broker["pid"], 0)  # raises if the process does not exist
    (topic,) = found["topics"]
    assert topic["name"] == "demo"
    for partition in topic["partitions"]:
        assert {"partition", "leader", "leader_epoch", "replicas", "isr"} <= set(partition)
        assert partition["leader"] in partition["isr"]
    assert sum(broker["leads"] for broker in found["brokers"]) == 6


# --- faults


@pytest.mark.usefixtures("whole")
def test_kill_controller_json_fields(cli: Cli) -> None:
    before = cli("status --json").json
    (fault,) = cli("kill controller --json").json["faults"]
    assert fault["schema"] == "brokerdemo.fault/1"
    assert re.fullmatch(r"f\d+", fault["fault"])
    assert (fault["kind"], fault["target"]) == ("kill", before["controller"]["id"])
    assert "controller" in fault["roles"]
    assert fault["detected_by"] == "certificate"
    assert fault["recovered"] is True
    stages = [fault["stages_ms"][name] for name in ("detected", "controller", "reassigned", "serving")]
    assert stages == sorted(stages)
    assert stages[0] > 0
    after = cli("status --json").json
    assert after["controller"]["epoch"] == before["controller"]["epoch"] + 1
    assert cli("status --check").code == 6
    again = cli("timeline last --json").json
    assert again["stages_ms"] == fault["stages_ms"]  # `timeline` reports the same measurement as `kill`
    assert cli(f"timeline {fault['fault']}").out.startswith(f"SIGKILL -> broker {fault['target']} (controller")


@pytest.mark.usefixtures("whole")
def test_a_missed_timeout_is_exit_5(cli: Cli) -> None:
    ran = cli("kill 1 --within 1ms --json")
    assert ran.code == 5
    assert ran.json["error"]["code"] == 5
    assert ran.json["faults"][0]["recovered"] is False
    assert "try: " in ran.err


@pytest.mark.usefixtures("whole")
def test_kill_a_dead_broker_is_a_conflict(cli: Cli) -> None:
    assert cli("kill 2").code == 0
    ran = cli("kill 2")
    assert ran.code == 4
    assert "broker 2" in ran.err
    left = cli("kill all --no-wait --json")
    assert (left.code, [fault["target"] for fault in left.json["faults"]]) == (
        0,
        [1, 3],
    )  # `all` skips dead brokers


@pytest.mark.parametrize(
    "line",
    ["kill 9", "kill nobody", "kill 3-1", "kill leader:nope/0", "restart 9", "topics describe nope", "timeline f999"],
)
def test_an_unknown_target_topic_or_fault_is_exit_3(line: str, cli: Cli, up: Ran) -> None:
    ran = cli(line)
    assert ran.code == 3, ran.err
    assert "try: " in ran.err
    assert "Traceback" not in ran.err


def test_unknown_targets_list_the_valid_ones(cli: Cli, up: Ran) -> None:
    assert "valid targets: 1, 2, 3, controller" in cli("kill 9").err
    assert "valid targets: 1, 2, 3, controller" in cli("kill nobody").err


@pytest.mark.parametrize(
    "line",
    [
        "config set cluster x",
        "config get planet",
        "config get cluster x",
        "topics create t -c x=1",
        "topics create ._prober",  # collides with __prober
    ],
)
def test_an_invalid_argument_is_exit_2(line: str, cli: Cli, up: Ran) -> None:
    ran = cli(line)
    assert ran.code == 2, ran.err
    assert "Traceback" not in ran.err


def test_a_supervisor_limit_is_reported_in_command_line_terms(cli: Cli, up: Ran) -> None:
    assert cli("pause 1 --for 2h").err == "error: the duration is out of bounds: 2h.\n  it may be 0ms to 1h\n"


def test_a_short_pause_goes_unnoticed_and_restart_reports(cli: Cli, up: Ran) -> None:
    ran = cli("pause 3 --for 100ms --json")
    assert ran.code == 0
    (fault,) = ran.json["faults"]
    assert fault["kind"] == "pause"
    assert (fault["detected_by"], fault["moved"]) == (None, [])
    found = cli("restart 3 --json").json
    assert found["schema"] == "brokerdemo.restart/1"
    assert found["restarted"][0]["broker"] == 3
    assert found["restarted"][0]["in_sync_ms"] >= found["restarted"][0]["registered_ms"] > 0


# --- settings, topics, records and logs


def test_an_overwritten_master_znode_still_has_its_controller(cli: Cli, shell: Run, up: Ran) -> None:
    controller, value = cli("status --json").json["controller"], shell("zk get /master").out.strip()
    assert shell("zk set /master hello").code == 0
    status = cli("status --json").json
    assert shell(["zk", "set", "/master", value]).code == 0
    assert status["controller"] == controller
    assert status["stalls"] == []


@pytest.mark.parametrize("ephemeral", [True, False], ids=["invalid", "persistent"])
def test_status_says_that_a_client_has_taken_master(cli: Cli, shell: Run, up: Ran, ephemeral: bool) -> None:
    before = ControlClient.find().call("status")
    with closing(KazooClient(before["coordination"]["connect"], timeout=20)) as zk:
        zk.start()
        of_nobody = json.dumps(json.loads(zk.get("/master")[0]) | {"broker": 9}).encode()
        with zk.transaction() as takeover:
            takeover.delete("/master")
            takeover.create("/master", b"me" if ephemeral else of_nobody, ephemeral=ephemeral)
        shown = shell("status")
        assert shell("zk delete /master").code == 0
        zk.stop()
    ControlClient.find().call("await", event={"event": "controller_elected"}, since=before["last_seq"])
    assert re.search(r"! /master belongs to no registered broker; .*: \S*brokerdemo zk delete", shown.out)
    assert cli("status --json").json["stalls"] == []


def test_the_hints_of_zk_name_the_controller_and_our_znodes(cli: Cli, shell: Run, up: Ran) -> None:
    controller = cli("status --json").json["controller"]["id"]
    assert f"try: broker {controller} (session 0x" in shell("zk create -e /master").err
    hint = shell("zk ls /brokers/ids").err
    assert re.search(r"Kafka's /brokers/ids is /workers here: \S*brokerdemo zk( --cluster \S+)? ls /workers$", hint)


def test_config(cli: Cli, up: Ran) -> None:
    found = cli("config set cluster reassign.delay=9s --json").json
    assert sorted(change["broker"] for change in found["applied"]) == [1, 2, 3]
    assert all(change["delay_ms"] > 0 for change in found["applied"])
    assert cli("config get cluster reassign.delay.ms").out == "9000\n"
    bad = cli("config set cluster reasign.delay.ms=0")
    assert bad.code == 2
    assert "did you mean reassign.delay.ms?" in bad.err
    assert cli("config get --json").json["config"] == {"reassign.delay.ms": "9000"}, "nothing was written"
    assert cli("config unset cluster reassign.delay.ms").code == 0
    assert cli("config get cluster reassign.delay.ms").out == "10000\n"
    assert cli("config unset cluster reassign.delay.ms").code == 3
    assert cli("config set cluster reassign.delay=9s").code == cli("config unset cluster reassign.delay").code == 0
    assert cli("config get --json").json["config"] == {}


def test_topics(cli: Cli, up: Ran) -> None:
    assert cli("topics create orders -p 4 -r 2").code == 0
    assert cli("topics create orders -p 4 -r 2").code == 4
    assert {topic["name"] for topic in cli("topics list --json").json["topics"]} == {"demo", "orders"}
    described = cli("topics describe orders --json").json
    assert [len(p["replicas"]) for p in described["partitions"]] == [2, 2, 2, 2]
    assert cli("topics delete orders -y").code == 0
    assert cli("topics describe orders").code == 3


def test_groups_partitions_and_replicas(cli: Cli, up: Ran, tmp_path: Path) -> None:
    assert cli("topics create moved -p 1 -r 1").code == 0
    assert cli("topics alter moved -p 2 -c retention=10m").code == 0
    assert cli("topics alter moved -p 1").code == 2
    assert cli("topics describe moved --json").json["config"] == {"retention.ms": "600000"}

    plan = tmp_path / "plan.json"
    plan.write_text(cli("reassign plan --topic moved --brokers 3").out)
    assert cli(f"reassign apply {plan}").code == 0
    assert [p["replicas"] for p in cli("topics describe moved --json").json["partitions"]] == [[3], [3]]
    assert cli("reassign status --json").json["partitions"] == []
    assert cli("elect moved --json").json["partitions"] == []

    assert cli("groups describe billing").code == 3
    assert cli("groups reset-offsets billing --to end --topic moved").code == 0
    assert {"name": "billing", "state": "Empty", "protocol_type": "", "protocol": "classic"} in cli(
        "groups list --json"
    ).json["groups"]
    partition = {"topic": "moved", "offset": 0, "end": 0, "lag": 0, "member": None}
    described = cli("groups describe billing --json").json["partitions"]
    assert described == [{**partition, "partition": 0}, {**partition, "partition": 1}]
    assert cli("topics delete moved -y").code == 0


def up_into_head(home: Path, options: str, lines: int) -> None:
    command = f"{sys.executable} -m brokerdemo up -n 1 --name piped --base-port auto {options} 2>&1"
    done = subprocess.run(
        ["sh", "-c", f"{command} | head -n {lines}"], capture_output=True, timeout=60, check=True, env=environ_of(home)
    )
    assert len(done.stdout.splitlines()) == lines


@pytest.mark.long
@pytest.mark.parametrize("lines", [1, 9], ids=["while starting", "when ready"])
def test_a_foreground_cluster_stops_when_its_output_is_closed(home: Path, cli: Cli, lines: int) -> None:
    up_into_head(home, "", lines)
    assert cli("status --cluster piped").code == 3


def test_a_foreground_cluster_reports_a_failover_and_ends_at_ctrl_c(home: Path, cli: Cli) -> None:
    command = [*BROKERDEMO, "up", "-n", "3", "--name", "watched", "--base-port", "auto"]
    pipes: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(command, env=environ_of(home), **pipes) as up:
        try:
            assert any("Ctrl-C" in line for line in up.stdout)
            assert cli("--cluster watched kill master --no-wait").code == 0
            assert any("SERVING" in line for line in up.stdout)
        finally:
            up.send_signal(signal.SIGINT)
        assert "Traceback" not in up.stdout.read()
    assert cli("status --cluster watched").code == 3


def test_a_detached_cluster_survives_closed_output_until_down(home: Path, cli: Cli) -> None:
    up_into_head(home, "-d", 1)
    pid = cli("--cluster piped status --json").json["brokers"][0]["pid"]
    assert cli("--cluster piped down --json").json["schema"] == "brokerdemo.down/1"
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)
    assert cli("--cluster piped down").code == 3


@pytest.mark.usefixtures("whole")
def test_a_group_reads_again_what_consume_could_not_print(home: Path, cli: Cli, up: Ran) -> None:
    assert cli("topics create unprinted -p 1").code == 0
    subprocess.run([*BROKERDEMO, "produce", "unprinted"], input=b"a\nb\n", env=environ_of(home), check=True)
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as closed_pipe:
        subprocess.run(
            [*BROKERDEMO, "consume", "unprinted", "-g", "printer", "-e"], stdout=closed_pipe, env=environ_of(home)
        )
    assert cli("consume unprinted -g printer -e").out == "a\nb\n"


@pytest.mark.usefixtures("whole")
def test_produce_and_consume_in_pipes(home: Path, cli: Cli, up: Ran) -> None:
    """Each record is produced and consumed exactly once, although a leader is killed in between."""
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": environ_of(home), "text": True}
    assert cli("topics create piped -p 2").code == 0
    with (
        subprocess.Popen([*BROKERDEMO, "produce", "piped", "-K:", "--json"], **pipes) as producer,
        subprocess.Popen([*BROKERDEMO, "consume", "piped", "-g", "shop", "-f", "%k=%s\\n"], **pipes) as consumer,
    ):
        assert producer.stdin
        assert consumer.stdout
        producer.stdin.write("1:a\n2:b\n")
        producer.stdin.flush()
        assert {consumer.stdout.readline(), consumer.stdout.readline()} == {"1=a\n", "2=b\n"}
        assert cli("kill leader:piped/0").code == 0
        producer.stdin.writelines(f"{n}:c\n" for n in range(100))
        out, _ = producer.communicate()
        assert json.loads(out)["records"] == 102
        assert sorted(consumer.stdout.readline() for _ in range(100)) == sorted(f"{n}=c\n" for n in range(100))
        consumer.send_signal(signal.SIGINT)
        assert consumer.wait() == 130
    assert "did you mean piped?" in cli("consume pipde").err
    resumed = cli("consume piped -g shop -e")
    assert (resumed.code, resumed.out) == (0, ""), "the group resumes from its committed offsets"
    with subprocess.Popen([*BROKERDEMO, "consume", "piped", "-e", "--json"], **pipes) as consumer:
        assert consumer.stdout
        assert json.loads(consumer.stdout.readline())["topic"] == "piped"
        consumer.stdout.close()  # as `| head -1` does
        assert consumer.wait() == 0
    assert cli("topics delete piped -y").code == 0


@pytest.mark.usefixtures("whole")
def test_produce_handles_line_endings_encodings_and_keys(cli: Cli, up: Ran, monkeypatch: pytest.MonkeyPatch) -> None:
    """Windows line endings are stripped, and a line without the delimiter becomes a record without a key."""

    def produce(lines: bytes, *options: str) -> Ran:
        return cli(["produce", "typed", "--json", *options], lines)

    monkeypatch.setattr("brokerdemo.cli.produce.LINE_BYTES_MAX", 1000)
    assert cli("topics create typed -p 1").code == 0
    assert produce(b"\xef\xbb\xbf1:a\r\n2:b\r", "-K:").json["records"] == 2
    ran = produce(b"3:c\nx y\n\n", "-K:")
    assert (ran.code, ran.err) == (0, "warning: 2 lines had no ':' and got no key; the first is line 2\n")
    assert produce(b"d\n", "-K:", "-k", "4").err == "", "-k is the key of lines without one"
    converted = produce("5:é\r\n".encode("utf-16"), "-K:")
    assert (converted.json["records"], "--binary keeps its bytes" in converted.err) == (1, True)
    unmarked = produce("7:x\r\n".encode("utf-16-le"), "-K:")
    assert (unmarked.code, "without a byte order mark" in unmarked.err, "--binary" in unmarked.err) == (2, True, True)
    endless = produce(b"6:f\n" + b"x" * 1002, "-K:")
    assert (endless.code, "stdin:2: the line is longer than the limit" in endless.err) == (2, True), endless.err
    assert cli("consume typed -e -f %k=%s;").out == "1=a;2=b;3=c;=x y;=;4=d;5=é;6=f;"
    assert produce(b"\xff\xfe\x01\r\n\x02", "--binary").err == ""
    assert cli("consume typed -e -f %S;").out.endswith(";4;1;")
    assert cli("topics delete typed -y").code == 0


@pytest.mark.usefixtures("whole")
def test_produce_names_the_rejected_line_and_writes_those_before_it(cli: Cli, up: Ran) -> None:
    assert cli("topics create keyed -p 1 -c cleanup.policy=compact").code == 0
    ran = cli("produce keyed -K:", b"1:a\n2:b\nno key\n4:d\nno key\n")
    assert ran.code == 2
    assert "stdin:3: broker " in ran.err
    assert "2 records were written, including all lines before line 3" in ran.err
    assert cli("consume keyed -e -f %k").out == "12"
    assert cli("topics delete keyed -y").code == 0


@pytest.mark.usefixtures("whole")
def test_admin_commands_report_the_same_with_bootstrap(cli: Cli, up: Ran) -> None:
    bootstrap = f"--bootstrap {cli('status --json').json['bootstrap'].split(',')[-1]}"
    assert cli(f"topics create both -p 2 -c retention.ms=60000 {bootstrap}").code == 0
    applied = cli(f"config set topic:both segment.ms=60000 --json {bootstrap}").json["applied"]
    assert [change["broker"] for change in applied] == [broker["id"] for broker in cli("status --json").json["brokers"]]
    for command in (
        "topics list",
        "topics describe both",
        "topics describe __prober",
        "config get topic:both segment.ms",
    ):
        assert cli(f"{command} {bootstrap}").out == cli(command).out != ""
    assert cli(f"topics delete both -y {bootstrap}").out == "topic both is gone\n"
    assert cli(f"topics describe both {bootstrap}").code == 3


def test_events_are_ordered_and_have_the_common_fields(cli: Cli, up: Ran) -> None:
    events = [json.loads(line) for line in cli("events --json").lines]
    seqs = [event["seq"] for event in events]
    assert seqs == sorted(set(seqs))
    assert {"cluster_ready", "broker_registered", "controller_elected", "leader_started"} <= {
        e["event"] for e in events
    }
    assert all({"t_ns", "source", "event"} <= set(event) for event in events)


def test_logs_cover_every_process(cli: Cli, up: Ran) -> None:
    out = cli("logs").out
    for process in ("coordination", "broker 1", "broker 3"):
        assert process in out
    assert "earlier cluster" not in out
    only = cli("logs 2 --json").lines
    assert only
    assert {json.loads(line)["process"] for line in only} == {"broker 2"}
    assert cli("logs 17").code == 3


def test_no_secret_is_in_events_and_logs(cli: Cli, up: Ran) -> None:
    printed = cli("events --json").out + cli("logs --json").out + cli("status --json").out
    assert "password" not in printed.lower()
