"""Commands against a fake supervisor: the requests they send, their output and their exit codes."""

import importlib.util
import os
import re
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import typer

from brokerdemo.cli import COMMANDS, app, dashboard
from brokerdemo.cluster.processes import launcher
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.dashboard import server
from brokerdemo.kafka import request_faults
from tests.brokerdemo.cli.conftest import SETTLED, STATUS, Cli, Fake, Rejection, in_a_process


@pytest.mark.processes
def test_simple_commands_import_nothing_heavy(fake: Fake, home: Path) -> None:
    """Imports dominate the run time of these commands."""
    for line in (["status"], ["kill", "2"], ["events"], ["config", "get"]):
        fake.answers.setdefault("events", lambda request: ([], {"last_seq": 0}))
        fake.answers.setdefault(
            "config_get", lambda request: {"scope": "cluster", "znode": "/config/cluster", "config": {}}
        )
        code = (
            "import sys; from brokerdemo.__main__ import main; code = main(sys.argv[1:]);"
            "print(code, sorted({'trio', 'rich', 'structlog', 'kazoo', 'asyncio', 'pydantic'} & set(sys.modules)))"
        )
        done = subprocess.run([sys.executable, "-c", code, *line], capture_output=True, text=True, check=True)
        assert done.stdout.splitlines()[-1] == "0 []", line


@pytest.mark.processes
@pytest.mark.parametrize(("line", "unused"), [("--help", "brokerdemo.cli.up"), ("cut -h", "brokerdemo.observe.model")])
def test_a_command_does_not_import_what_only_others_need(line: str, unused: str, home: Path) -> None:
    code = "import sys; from brokerdemo.__main__ import main; main(); print(*sys.modules)"
    modules = in_a_process(home, [sys.executable, "-c", code, *line.split()]).lines[-1].split()
    assert "typer" in modules
    assert unused not in modules


def test_the_main_help_has_the_first_sentence_of_each_command() -> None:
    group: Any = typer.main.get_command(app.build(None))
    summaries = {name: command.get_short_help_str(200) for name, command in group.commands.items()}
    assert summaries == {name: command.summary for name, command in COMMANDS.items()}


def test_the_shell_completes_a_command_that_the_short_help_omits(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("brokerdemo.cli.screen.program", lambda: "brokerdemo")
    ran = cli("", _BROKERDEMO_COMPLETE="complete_bash", COMP_WORDS="brokerdemo cert", COMP_CWORD="1")
    assert ran.lines == ["certify"]


def test_a_command_names_the_release_of_a_cluster_that_it_cannot_use(fake: Fake, cli: Cli, home: Path) -> None:
    (home / "clusters" / fake.name / "cluster.json").write_text('{"version": "0.1.0"}')
    ran = cli("cut 1 2")
    assert ran.code == 4
    assert "version 0.1.0 has started the cluster" in ran.err
    assert fake.requests == []


@pytest.mark.parametrize(
    ("line", "code", "says"),
    [
        ("status", 3, 'error: no running cluster named "default".\n'),
        ("kill 1", 3, "  try: brokerdemo up -n 5 -d"),
        ("kil 1", 2, "Did you mean 'kill'?"),
        ("kill", 2, "Missing argument"),
        ("kill 1 -s HUP", 2, "'HUP' is not a signal for kill"),
        ("kill 1 --within 2", 2, "'2' has no unit: write 2ms or 2s"),
        ("slow 1 2", 2, "'2' has no unit: write 2ms or 2s"),
        ("slow 1 2 3 50ms", 2, "one or two ends of a link, and a delay"),
        ("up --session-timeout 15", 2, "write 15ms or 15s"),
        ("up -n many", 2, "--brokers: 'many' is not a whole number"),
        ("up --topic a/b", 2, "'a/b' is not a topic"),
        ("up --session-timeout 5ms", 2, "out of bounds"),
        ("events --since yesterday", 2, "neither a sequence number nor last-fault"),
        ("config set cluster log.level", 2, "'log.level' is not KEY=VALUE"),
        ("topics create t -p 0", 2, "--partitions '0'"),
        ("topics create t --partitions=", 2, "--partitions '' is not a whole number"),
        ("dashboard --port 70000", 2, "'70000' is not a port"),
        ("topics describe t --format xml", 2, "choose from table, kafka and json"),
        ("reassign apply /dev/null", 2, "the plan is empty"),
        ("reassign apply /dev/zero", 2, "16,777,216 bytes"),
        ("scenario run nothing_of_the_sort", 3, "there is no scenario 'nothing_of_the_sort'"),
        ("logs --level loud", 2, "choose from debug, info, warning, error"),
        ("--cluster ../x status", 2, "cannot be the name of a cluster"),
    ],
)
def test_errors_say_what_why_and_what_to_do(line: str, code: int, says: str, cli: Cli, monkeypatch) -> None:
    monkeypatch.setattr(launcher, "spawn_early", lambda: None)  # it would import everything for nothing
    ran = cli(line)
    assert (ran.code, says in ran.err) == (code, True), ran.err
    assert "Traceback" not in ran.err
    assert ran.out == ""


def test_an_error_is_an_object_for_scripts(cli: Cli) -> None:
    ran = cli("status --json")
    assert ran.code == 3
    assert ran.json["schema"] == "brokerdemo.error/1"
    assert set(ran.json["error"]) == {"code", "what", "why", "do"}


def test_the_supervisors_rejection_keeps_its_code(fake: Fake, cli: Cli) -> None:
    def reject(request: object) -> object:
        raise Rejection(3, "broker 9 does not exist", "valid targets: 1, 2, 3, controller, all", "brokerdemo status")

    fake.answers["kill"] = reject
    ran = cli("kill 9")
    assert ran.code == 3
    assert ran.err == (
        "error: broker 9 does not exist.\n  valid targets: 1, 2, 3, controller, all\n  try: brokerdemo status\n"
    )


def test_a_bug_is_exit_1_and_says_how_to_report(fake: Fake, cli: Cli) -> None:
    fake.answers["status"] = lambda request: {"brokers": 7}
    ran = cli("status")
    assert ran.code == 1
    assert "this is a bug in brokerdemo" in ran.err
    assert "brokerdemo doctor --json" in ran.err


def test_several_clusters_need_a_name(start_fake: Callable[[str], Fake], cli: Cli) -> None:
    start_fake("a")
    start_fake("b")
    ran = cli("status")
    assert ran.code == 3
    assert "2 clusters are running: a, b" in ran.err
    assert cli("status --cluster b").code == 0  # global options may come last
    assert cli("--cluster a status").code == 0
    assert cli("status", BROKERDEMO_CLUSTER="a").code == 0


@pytest.mark.parametrize(
    ("line", "environ", "coloured"),
    [
        ("status", {}, False),  # not a terminal
        ("status", {"FORCE_COLOR": "1"}, True),
        ("status", {"FORCE_COLOR": "1", "NO_COLOR": ""}, False),
        ("status --no-color", {"FORCE_COLOR": "1"}, False),
    ],
)
def test_colour(line: str, environ: dict[str, str], coloured: bool, fake: Fake, cli: Cli) -> None:
    assert ("\x1b[" in cli(line, **environ).out) == coloured


@pytest.mark.processes
def test_ascii(fake: Fake, cli: Cli, home: Path) -> None:
    assert cli("kill 2 --ascii").out.isascii()
    kill = [sys.executable, "-m", "brokerdemo", "kill", "2"]
    assert in_a_process(home, kill, PYTHONIOENCODING="ascii").out.isascii()


@pytest.mark.processes
def test_a_closed_pipe_is_no_error(fake: Fake, home: Path) -> None:
    read_end, write_end = os.pipe()
    os.close(read_end)
    try:
        done = subprocess.run(
            [sys.executable, "-m", "brokerdemo", "status"],
            stdout=write_end,
            stderr=subprocess.PIPE,
            text=True,
            check=False,
        )
    finally:
        os.close(write_end)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.processes
def test_a_dashboard_without_its_libraries_says_how_to_get_them(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None)
    for line in ("dashboard", "up --dashboard"):
        ran = cli(line)
        assert ran.code == 7
        assert "-m pip install starlette 'hypercorn[trio]'" in ran.err


def test_a_dashboard_in_the_foreground_says_how_to_end_it(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    def run(name: str, listener: socket.socket, token: str, *, ready: Callable[[], None], **_others: object) -> None:
        with listener:
            ready()

    monkeypatch.setattr(server, "run", run)
    ran = cli("dashboard --no-open --port 0")
    assert "http://127.0.0.1:" in ran.out
    assert "Ctrl-C stops the dashboard; the cluster keeps running." in ran.err


@pytest.mark.processes
def test_a_cluster_is_up_even_if_its_dashboard_is_not(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(name: str) -> str:
        raise ClusterError(Code.BUG, "the dashboard did not start", "read dashboard.log")

    monkeypatch.setattr(
        launcher, "start", lambda options: iter([{"ok": True, "result": {"cluster": "default", "brokers": []}}])
    )
    monkeypatch.setattr(dashboard, "start", fail)
    ran = cli("up -d --dashboard --json")
    assert (ran.code, ran.json["cluster"]) == (0, "default")
    assert "warning: the dashboard did not start: read dashboard.log" in ran.err


@pytest.mark.processes
def test_an_unsafe_cluster_warns_in_the_background_too(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(launcher, "start", lambda options: iter([{"result": {"cluster": "default", "brokers": []}}]))
    assert "warning: --unsafe no-fence" in cli("up -d --unsafe no-fence --json").err


@pytest.mark.processes
def test_up_starts_many_brokers_in_a_script_only_with_yes(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    def start(options: Any) -> Any:
        yield {"ok": True, "result": {"brokers": [{"host": "h", "port": port} for port in options.ids]}}

    monkeypatch.setattr(launcher, "start", start)
    assert cli("up -d -n 51 --json").code == 4
    ran = cli("up -d -n 51 --json --yes")
    assert (ran.code, len(ran.json["brokers"])) == (0, 51)


def test_config_set_waits_and_shows_each_delay(fake: Fake, cli: Cli) -> None:
    fake.answers["config_set"] = lambda request: {
        "scope": "cluster",
        "znode": "/config/cluster",
        "version": 3,
        "settings": request["settings"],
        "applied": [{"broker": 1, "delay_ms": 2.5}, {"broker": 2, "delay_ms": 1.25}],
        "rejected": [],
    }
    ran = cli("config set cluster log.level=debug")
    assert ran.code == 0
    assert fake.requests[0]["settings"] == {"log.level": "debug"}
    assert ran.lines == [
        "/config/cluster  log.level=debug",
        "  broker 2  applied after 1.2 ms",
        "  broker 1  applied after 2.5 ms",
    ]
    assert cli("config unset cluster log.level").lines[0] == "/config/cluster  log.level unset"
    assert fake.requests[-1]["settings"] == {"log.level": None}


def test_another_clients_invalid_setting_is_reported_with_the_fix(fake: Fake, cli: Cli) -> None:
    bad = {"broker": 1, "key": "log.levle", "value": "loud", "reason": "no such setting"}
    fake.answers["config_set"] = lambda request: {
        "scope": "cluster",
        "znode": "/config/cluster",
        "version": 3,
        "settings": request["settings"],
        "applied": [{"broker": 1, "delay_ms": 2.5}],
        "rejected": [bad],
    }
    ran = cli("config set cluster log.level=debug")
    assert ran.code == 0
    assert "log.levle='loud', which the brokers reject: no such setting" in ran.err
    assert "brokerdemo config unset cluster log.levle" in ran.err


def test_config_get(fake: Fake, cli: Cli) -> None:
    setting = {"name": "a", "value": "1", "default": "2", "source": "/config/cluster", "does": "Does this. " * 9}
    fake.answers["config_get"] = lambda request: {
        "scope": "cluster",
        "znode": "/config/cluster",
        "config": {"a": "1", "old": "3"},
        "settings": [setting],
    }
    assert cli("config get cluster a").out == "1\n"
    ran = cli("config get", COLUMNS="80")
    assert ran.lines[:2] == [
        "SETTING  VALUE  DEFAULT  FROM",
        "a        1      2        /config/cluster  Does this. Does this. Does this. Does",
    ]
    assert "also holds old, which the brokers do not recognize" in ran.err


@pytest.mark.parametrize(
    ("waiting_for", "says"), [([2], "offline, waiting for broker 2"), ([], "offline, brokers 2,3 are not in sync")]
)
def test_describe_says_what_an_offline_partition_waits_for(
    waiting_for: list[int], says: str, fake: Fake, cli: Cli
) -> None:
    offline = {**SETTLED, "partition": 0, "leader": -1, "leader_epoch": 3, "replicas": [2, 3, 1], "isr": [1]}
    topic = {"name": "t", "partitions": [offline | {"waiting_for": waiting_for}], "config": {}, "racks": {}}
    fake.answers["topics_describe"] = lambda request: topic
    assert cli("topics describe t").lines[1].endswith(f"  {says}")


def test_topics(fake: Fake, cli: Cli) -> None:
    topic = {**STATUS["topics"][0], "config": {"reassign.delay.ms": "0"}, "racks": {}}
    fake.answers["topics_list"] = lambda request: {"topics": [topic]}
    fake.answers["topics_describe"] = lambda request: topic
    fake.answers["topics_create"] = lambda request: {"name": request["name"], "ms": 12.34}
    fake.answers["topics_delete"] = lambda request: {}
    assert cli("topics list").lines[1] == "demo            6   3                 0        0"
    kafka = cli("topics describe demo --format kafka").lines
    assert kafka[0] == "Topic: demo\tTopicId: -\tPartitionCount: 6\tReplicationFactor: 3\tConfigs: reassign.delay.ms=0"
    assert kafka[2] == "\tTopic: demo\tPartition: 1\tLeader: 2\tReplicas: 1,2,3\tIsr: 1,2,3"
    assert cli("topics describe demo --format json").json == cli("topics describe demo --json").json
    assert (
        cli("topics create t -p 2 -r 1 -c a=b").out
        == "topic t: 2 partitions, replication factor 1, ready after 12.3 ms\n"
    )
    assert fake.requests[-1] == {
        "verb": "topics_create",
        "name": "t",
        "partitions": 2,
        "rf": 1,
        "configs": {"a": "b"},
    }
    assert cli("topics delete t -y").out == "topic t is gone\n"


def test_print_config_shows_where_each_value_comes_from(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "brokerdemo.toml").write_text('session_timeout = "3s"\nbrokers = 7\n')
    monkeypatch.chdir(tmp_path)
    found = cli("up --print-config --json --base-port auto", BROKERDEMO_BROKERS="3").json["settings"]
    assert found["base-port"] == {"value": "auto", "origin": "--base-port"}
    assert found["brokers"] == {"value": "3", "origin": "$BROKERDEMO_BROKERS"}
    assert found["session-timeout"] == {"value": "3s", "origin": str(tmp_path / "brokerdemo.toml")}
    assert found["name"] == {"value": "default", "origin": "default"}


def test_a_misspelt_setting_in_a_file_is_rejected(cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "brokerdemo.toml").write_text('sesion_timeout = "3s"\n')
    monkeypatch.chdir(tmp_path)
    ran = cli("up --print-config")
    assert ran.code == 2
    assert "'sesion_timeout' is not a setting" in ran.err


def test_help_does_not_truncate_command_summaries(cli: Cli) -> None:
    listed = cli("--help", COLUMNS="80").out.partition("Commands:")[2]
    assert "dashboard" in listed
    assert [line for line in listed.splitlines() if line.endswith("...")] == []


@pytest.mark.parametrize("command", ["", *COMMANDS, "topics create", "scenario run", "config set"])
def test_help_fits_80_columns(command: str, cli: Cli) -> None:
    ran = cli(f"{command} -h", COLUMNS="80")
    assert ran.code == 0
    assert max(map(len, ran.lines)) <= 80


@pytest.mark.parametrize("command", ["up", "run", "explore", "certify"])
def test_help_groups_a_long_list_of_options(command: str, cli: Cli) -> None:
    sections = re.split(r"\n\w[\w ]+:\n", cli(f"{command} --help").out)
    assert max(section.count("\n  -") for section in sections) in range(5, 11)


@pytest.mark.parametrize("line", ["--help", "--help --all", "--help kill", "--cluster a -h"])
def test_help_begins_with_the_demo_and_lists_every_command_but_no_alias(line: str, cli: Cli) -> None:
    beginning, _, commands = cli(line).out.partition("Commands:\n")
    for text in ("/workers", "/master", "/config", "brokerdemo up -n 5", "brokerdemo kill master", "scenario run"):
        assert text in beginning
    listed = re.findall(r"^  ([a-z]+)  ", commands, re.MULTILINE)
    assert listed[:2] == ["up", "kill"]
    assert sorted(listed) == sorted(COMMANDS.keys() - {"ps"})


@pytest.mark.parametrize("line", ["", "--help"])
def test_the_first_help_fits_a_small_screen_and_points_to_the_full_one(line: str, cli: Cli, monkeypatch) -> None:
    assert "\n  certify " in cli("--help", LINES="24").out, "a pipe gets the full help, even if LINES is exported"
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    ran = cli(line, COLUMNS="80", LINES="24")
    lines = (ran.out + ran.err).splitlines()
    assert (len(lines) < 24, max(map(len, lines)) <= 80) == (True, True)
    assert {"up", "kill", "down"} <= {line.split()[0] for line in lines if line}
    assert COMMANDS.keys() - {"ps"} <= set(re.findall(r"\w+", ran.out + ran.err))
    assert "\n  certify " in cli(lines[-1].partition("brokerdemo ")[2], LINES="24").out


def test_only_the_full_help_lists_every_exit_code(cli: Cli) -> None:
    assert cli("--help").lines[-1].endswith("exit codes and variables: brokerdemo --help --all")
    out = cli("--help --all").out
    for code in (0, 1, 2, 3, 4, 5, 6, 7, 10, 11, 130):
        assert f"\n  {code:>5}  " in out


def test_the_help_of_on_lists_every_request_fault(cli: Cli) -> None:
    rows = re.findall(r"^ +(before|after|before\|after):(\w+)", cli("on --help").out, re.MULTILINE)
    listed = {(fault.replace("ERROR_NAME", "error"), when) for whens, fault in rows for when in whens.split("|")}
    only_in_explore = {request_faults.Action.SECOND_INSTANCE, *request_faults.ODD_INPUTS}
    valid = {
        (action, when)
        for action in request_faults.Action
        for when in ("before", "after")
        if getattr(action.traits, when)
    }
    assert listed == {(action, when) for action, when in valid if action not in only_in_explore}


def test_doctor(fake: Fake, cli: Cli) -> None:
    found = cli("doctor --json").json
    assert found["schema"] == "brokerdemo.doctor/1"
    assert found["passed"] is True
    levels = {check["name"]: check["level"] for check in found["checks"]}
    assert {"python", "system", "open files", "state"} <= levels.keys()
    assert levels["cluster"] == "ok"


def test_doctor_without_a_home_is_exit_7(cli: Cli, tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("")
    ran = cli("doctor", BROKERDEMO_HOME=str(file / "below"))
    assert ran.code == 7
    assert "[FAIL]" in ran.out


def test_version(cli: Cli) -> None:
    found = cli("version --json").json
    assert found["schema"] == "brokerdemo.version/1"
    assert cli("version").lines[:2] == [f"brokerdemo {found['brokerdemo']}", f"  commit     {found['commit']}"]
    assert cli("--version").lines == cli("version").lines


def test_another_option_is_not_the_name_of_a_cluster(cli: Cli) -> None:
    assert "--cluster needs a name" in cli("status --cluster --help").err


@pytest.mark.parametrize("name", ["--cluster=b", "--cluster b"])
def test_the_cluster_option_may_stand_anywhere(start_fake: Any, cli: Cli, name: str) -> None:
    start_fake("a")
    fake = start_fake("b")
    assert cli(f"status {name}").code == 0
    assert cli(f"{name} kill 2").code == 0
    assert [request["verb"] for request in fake.requests] == ["status", "kill", "incident"]
    assert cli(f"up {name} --print-config --json").json["settings"]["name"]["value"] == "b"


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("slow 2 50", "slow 2 50ms"),
        ("slow 50 50 --jitter 20ms", "slow 50 50ms --jitter 20ms"),
        ("disk 2 slow 20 --for 3s", "disk 2 slow 20ms --for 3s"),
        ("pause 3 --for 3", "pause 3 --for 3s"),
        ("kill 2 --within=15", "kill 2 --within=15s"),
        ("consume demo -c x", "consume demo -c 5"),
    ],
)
def test_an_invalid_number_is_corrected_in_the_suggested_command(
    fake: Fake, cli: Cli, monkeypatch: pytest.MonkeyPatch, line: str, advice: str
) -> None:
    monkeypatch.setattr(sys, "argv", ["brokerdemo", *line.split()])
    ran = cli(line)
    assert ran.code == 2
    assert ran.err.endswith(f"try: brokerdemo {advice}\n")


@pytest.mark.processes
def test_a_rejected_up_discards_its_early_zygote(cli: Cli) -> None:
    assert cli("up -n none").code == 2
    assert launcher._early is None
