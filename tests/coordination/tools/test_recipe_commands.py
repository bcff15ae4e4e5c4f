"""Tests for the recipe commands, using real processes where signals or child commands matter."""

import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from coordination.tools.commands import Exit
from coordination.tools.recipe_commands import EXIT_TIMEOUT
from coordination.tools.shell.zkcli_client import Client
from tests.coordination.forked_server import ForkedServer

from .conftest import Run


@pytest.mark.tour
def test_a_queue(run: Run, zk: ForkedServer, top: str) -> None:
    queue = ("queue", "-c", zk.connect)
    assert run(*queue, "peek", top).code == Exit.NO_NODE
    assert run(*queue, "take", "--timeout", "10ms", top).code == Exit.NO_NODE
    assert run(*queue, "put", top, "a", "b").code == Exit.OK
    assert run(*queue, "ls", top).out == "a\nb\n"
    assert run(*queue, "peek", top).out == "a\n"
    assert run(*queue, "take", top).out == "a\n"
    assert run(*queue, "--json", "take", top).out == '{"value": "b"}\n'
    assert run(*queue, "put", top).code == Exit.USAGE
    assert run(*queue, "take", top, "a").code == Exit.USAGE


@pytest.mark.processes
def test_an_item_that_cannot_be_printed_keeps_its_place(run: Run, zk: ForkedServer, top: str) -> None:
    queue = ("queue", "-c", zk.connect)
    run(*queue, "put", top, "a", "b")
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as closed_pipe:
        done = subprocess.run([sys.executable, "-m", "coordination", *queue, "take", top], stdout=closed_pipe)
    assert (done.returncode, run(*queue, "ls", top).out) == (Exit.ENVIRONMENT, "a\nb\n")


@pytest.mark.tour
def test_a_barrier_and_a_counter(run: Run, zk: ForkedServer, top: str) -> None:
    barrier, counter = ("barrier", "-c", zk.connect), ("counter", "-c", zk.connect, f"{top}/counter")
    assert run(*barrier, "create", f"{top}/b").code == Exit.OK
    assert run(*barrier, "create", f"{top}/b").code == Exit.REJECTED
    assert run(*barrier, "remove", f"{top}/b").code == Exit.OK
    assert run(*barrier, "remove", f"{top}/b").code == Exit.NO_NODE
    assert run(*barrier, "wait", f"{top}/b").code == Exit.OK
    assert run(*counter).out == "0\n"
    assert run(*counter, "5").out == "5\n"
    assert run(*counter, "-2").out == "3\n"


@pytest.mark.tour
def test_a_command_runs_while_the_lock_is_held(run: Run, zk: ForkedServer, top: str, tmp_path: Path) -> None:
    token_file, path = tmp_path / "token_file", f"{top}/lock"
    script_code = 7
    script = f'echo "$COORDINATION_FENCING_TOKEN" > {token_file}; exit {script_code}'
    assert run("lock", "-c", zk.connect, path, "--", "sh", "-c", script).code == script_code
    assert int(token_file.read_text()) > 0
    assert run("lock", "-c", zk.connect, path, "--", "/none").code == Exit.USAGE
    assert run("lock", path).code == Exit.USAGE
    inner = [sys.executable, "-m", "coordination", "lock", "-c", zk.connect, "--timeout", "50ms", path, "--", "true"]
    assert run("lock", "-c", zk.connect, path, "--", *inner).code == EXIT_TIMEOUT


def test_options_may_stand_anywhere_before_the_command(run: Run, zk: ForkedServer, top: str) -> None:
    server, echo = ("-c", zk.connect), ("sh", "-c", 'echo "$@"', "sh", "--json", "--", "-c")
    for words in (
        ("lock", f"{top}/lock", "--timeout", "1s", *server, "--", *echo),
        ("lock", f"{top}/lock", f"--connect={zk.connect}", "--json", *echo),
        ("lock", f"-c{zk.connect}", "--", f"{top}/lock", *echo),
        ("discovery", "register", "shop", "--base-path", top, "host:80", "--payload", "-1", *server, *echo),
    ):
        ran = run(*words)
        assert ran.code == Exit.OK
        assert ran.out == "--json -- -c\n"
    assert "unrecognized arguments: --timeut" in run("lock", *server, top, "--timeut", "1s", "--", "true").err
    assert "--timeout: expected one argument" in run("lock", *server, top, "--timeout").err
    assert run("party", f"{top}/party", "--json", *server).out == '{"members": []}\n'
    assert run("discovery", "resolve", "shop", "--base-path", top, *server).code == Exit.NO_NODE
    assert run("counter", f"{top}/counter", *server, "-2").out == "-2\n"
    assert run("queue", "put", f"{top}/queue", *server, "a", "--", "-b").code == Exit.OK
    assert run("queue", *server, "--", "put", f"{top}/queue", "--json").code == Exit.OK
    assert run("queue", "ls", f"{top}/queue", *server).out == "a\n-b\n--json\n"


def test_taking_without_waiting_finds_an_item(run: Run, zk: ForkedServer, top: str) -> None:
    assert run("queue", "-c", zk.connect, "put", top, "a").code == Exit.OK
    first, second = (run("queue", "-c", zk.connect, "take", "--timeout", "0s", top) for _ in range(2))
    assert first.code == Exit.OK
    assert first.out == "a\n"
    assert second.code == Exit.NO_NODE
    assert second.out == ""


def test_discovery_lists_a_protected_service(run: Run, zk: ForkedServer, top: str) -> None:
    assert run("cli", "-c", zk.connect, "create", f"{top}/payroll", "", "digest:team:x:cdrwa").code == Exit.OK
    assert run("discovery", "-c", zk.connect, "--base-path", top, "list").out == "payroll  (not readable)\n"


@pytest.mark.tour
def test_elect_and_party(run: Run, zk: ForkedServer, top: str) -> None:
    def asks(command: str) -> list[str]:
        return [sys.executable, "-m", "coordination", command, "-c", zk.connect, f"{top}/{command}"]

    assert run(*asks("elect")[3:]).code == Exit.NO_NODE
    for command in ("elect", "party"):
        ran = run(command, "-c", zk.connect, "--name", "me", f"{top}/{command}", "--", *asks(command))
        assert ran.code == Exit.OK
        assert ran.out == "me\n"
    assert run(*asks("party")[3:]).out == ""


def test_party_watch_lists_the_members_after_each_change(zk: ForkedServer, client: Client, top: str) -> None:
    command = [sys.executable, "-m", "coordination", "party", "-c", zk.connect, "--watch", top]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline() == b"\n"
            client.create(f"{top}/member", b"ann")
            assert process.stdout.readline() == b"ann\n"
            client.delete(f"{top}/member")
            assert process.stdout.readline() == b"\n"
        finally:
            process.terminate()


@pytest.mark.tour
def test_discovery(run: Run, zk: ForkedServer, top: str) -> None:
    discovery = ("discovery", "-c", zk.connect, "--base-path", top)
    assert run(*discovery, "resolve", "shop").code == Exit.NO_NODE
    assert run(*discovery, "register", "shop", "here").code == Exit.USAGE
    command = [sys.executable, "-m", "coordination", *discovery, "register", "--payload", '{"zone": "a"}']
    command += ["shop", "10.0.0.1:80"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env={**os.environ, "PYTHONUNBUFFERED": "1"}) as process:
        assert process.stdout.readline().startswith(b"registered ")
        assert run(*discovery, "resolve", "shop").out == "10.0.0.1:80\n"
        assert json.loads(run(*discovery, "--json", "resolve", "shop").out)["payload"] == {"zone": "a"}
        assert json.loads(run(*discovery, "--json", "list").out) == {"name": "shop", "instances": 1}
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == Exit.INTERRUPTED
    assert run(*discovery, "resolve", "shop").code == Exit.NO_NODE


@pytest.mark.parametrize("command", ["lock", "elect", "queue", "barrier", "counter", "party", "discovery"])
def test_no_server(run: Run, command: str) -> None:
    words = {"lock": ["/a", "--", "true"], "queue": ["ls", "/a"], "barrier": ["wait", "/a"], "discovery": ["list"]}
    ran = run(command, "-c", "127.0.0.1:1", "--session-timeout", "50ms", *words.get(command, ["/a"]))
    assert ran.code == Exit.NO_ANSWER
    assert "no coordination server at 127.0.0.1:1 answered" in ran.err


@pytest.mark.long
@pytest.mark.parametrize("sent", [signal.SIGTERM, signal.SIGHUP, signal.SIGKILL])
def test_a_commands_children_do_not_outlive_its_lock(
    run: Run, zk: ForkedServer, top: str, tmp_path: Path, sent: signal.Signals
) -> None:
    """The script's child holds the pipe open for as long as it lives."""
    command = [sys.executable, "-m", "coordination", "lock", "-c", zk.connect, top, "--"]
    with subprocess.Popen([*command, "sh", "-c", "echo on; sleep 60; true"], stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"on\n"
        process.send_signal(sent)
        assert process.stdout.read() == b""
        assert process.wait(30) == (-sent if sent is signal.SIGKILL else 128 + sent)
    if sent is not signal.SIGKILL:
        assert run("lock", "-c", zk.connect, "--timeout", "0s", top, "--", "true").code == Exit.OK


def test_a_service_that_a_script_starts_outlives_a_normal_exit(zk: ForkedServer, top: str) -> None:
    """The background service echoes a line that is sent after the command has exited."""
    command = [sys.executable, "-m", "coordination", "lock", "-c", zk.connect, top, "--"]
    script = "exec 3<&0; head -n 1 <&3 &"
    with subprocess.Popen([*command, "sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.wait(60) == Exit.OK
        assert process.communicate(b"alive\n")[0] == b"alive\n"


def test_invalid_input_gives_error_messages(run: Run, zk: ForkedServer, top: str) -> None:
    discovery = ("discovery", "-c", zk.connect)
    assert run("cli", "-c", zk.connect, "create", f"{top}/n", "abc").code == Exit.OK
    assert "not a whole number" in run("counter", "-c", zk.connect, f"{top}/n").err
    assert run("counter", "-c", "127.0.0.1:port", top).code == Exit.USAGE
    assert run("counter", "-c", zk.connect, "relative").code == Exit.USAGE
    assert run(*discovery, "register", "a/../b", "10.0.0.1:80", "--", "true").code == Exit.USAGE
    assert run(*discovery, "register", "shop", "10.0.0.1:70000", "--", "true").code == Exit.USAGE
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        assert run(*discovery, "dns", "--port", port).code == Exit.ENVIRONMENT
        assert run(*discovery, "serve", "--port", port).code == Exit.ENVIRONMENT


def test_discovery_dns_serves_the_given_domain(run: Run, zk: ForkedServer, monkeypatch: pytest.MonkeyPatch) -> None:
    domains = []

    async def serve(client: object, *, domain: str, **options: object) -> None:
        domains.append(domain)

    monkeypatch.setattr("coordination.discovery.dns_server.serve", serve)
    run("discovery", "-c", zk.connect, "dns")
    run("discovery", "-c", zk.connect, "dns", "--domain", "shop.test")
    assert domains == ["services.internal", "shop.test"]
