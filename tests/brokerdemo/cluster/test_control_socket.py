"""Tests of the control socket's protocol: the supervisor replies to any input and keeps serving."""

import json
import math
import os
import socket
import stat
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import client, verbs
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.control_socket.server import REQUEST_MAX_BYTES, ControlServer, Request, listen
from brokerdemo.common.errors import ClusterError, Code


async def nothing(request: Request) -> Any:
    return {"verb": request.call.verb}


@asynccontextmanager
async def serving(home: Path, stopped: object = None, **own: Any) -> AsyncIterator[state_dir.StateDir]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BROKERDEMO_HOME", str(home))
        place = state_dir.layout("control")
    place.prepare()
    server = ControlServer(lambda request: own.get(request.call.verb, nothing)(request), stopped)
    listener = listen(place)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, server.serve, [listener])
        yield place
        nursery.cancel_scope.cancel()
    place.socket_path.unlink()


async def exchange(place: state_dir.StateDir, data: bytes) -> list[dict[str, Any]]:
    """Send raw bytes without closing the socket, and return all replies."""
    async with await trio.open_unix_socket(os.fspath(place.socket_path)) as stream:
        await stream.send_all(data)
        got = b""
        while more := await stream.receive_some(65536):
            got += more
    return [json.loads(line) for line in got.splitlines()]


BAD = [
    b"\n",
    b"not json\n",
    b"[1, 2]\n",
    b'"status"\n',
    b"{}\n",
    b'{"verb": 7}\n',
    b'{"verb": "explode"}\n',
    b'{"verb": "status", "colour": "red"}\n',
    b'{"verb": "status", "selection": "two"}\n',
    b'{"verb": "status", "selection": {"cluster": 2}}\n',
    b'{"verb": "status", "selection": {"colour": "red"}}\n',
    b"\xff\xfe\x00\n",
    b"[" * 100_000 + b"\n",
    b'{"verb": "' + b"x" * (REQUEST_MAX_BYTES + 10) + b'"}\n',
]


@pytest.mark.parametrize("data", BAD, ids=lambda data: repr(data[:24]))
async def test_bad_requests_are_answered_with_usage_and_the_next_one_is_served(tmp_path: Path, data: bytes) -> None:
    async with serving(tmp_path) as place:
        try:
            (answer,) = await exchange(place, data)
        except trio.BrokenResourceError:
            # The reply may be lost if the server closes with input unread. What matters is the next request.
            assert len(data) > REQUEST_MAX_BYTES
        else:
            assert answer["ok"] is False
            assert answer["error"]["code"] == Code.USAGE
            assert answer["error"]["what"]
        assert await exchange(place, b'{"verb": "ping"}\n') == [{"ok": True, "result": {"verb": "ping"}}]


async def test_a_silent_client_does_not_block_others(tmp_path: Path) -> None:
    async with serving(tmp_path) as place:
        silent = [await trio.open_unix_socket(os.fspath(place.socket_path)) for _ in range(50)]
        assert (await exchange(place, b'{"verb": "ping"}\n'))[0]["ok"] is True
        for stream in silent:
            await stream.aclose()


async def test_a_bug_in_a_handler_is_reported_and_the_server_continues(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def broken(request: Request) -> Any:
        raise ZeroDivisionError("oops")

    async with serving(tmp_path, status=broken) as place:
        (answer,) = await exchange(place, b'{"verb": "status"}\n')
        assert answer["error"]["code"] == Code.BUG
        assert "ZeroDivisionError" in capsys.readouterr().err
        assert (await exchange(place, b'{"verb": "ping"}\n'))[0]["ok"] is True


async def test_a_cluster_error_in_an_exception_group_keeps_its_code(tmp_path: Path) -> None:
    async def rejects(request: Request) -> Any:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep_forever)
            raise ClusterError(Code.CONFLICT, "no", "because", "else")

    async with serving(tmp_path, kill=rejects) as place:
        with pytest.raises(ClusterError) as caught:
            await AsyncControlClient(place.socket_path).call("kill", targets="3")
    assert (caught.value.code, caught.value.what, caught.value.why, caught.value.do) == (4, "no", "because", "else")


async def test_steps_come_before_the_result_and_none_is_lost(tmp_path: Path) -> None:
    async def steps(request: Request) -> Any:
        for n in range(500):
            request.step(str(n), "x" * 1000)
        return {"n": 500}

    seen: list[str] = []
    async with serving(tmp_path, status=steps) as place:
        result = await AsyncControlClient(place.socket_path).call("status", lambda a: seen.append(a["step"]["name"]))
    assert result == {"n": 500}
    assert seen == [str(n) for n in range(500)]


async def test_a_disconnect_cancels_a_wait_but_not_a_down(tmp_path: Path) -> None:
    began, ended, finish, stopped = trio.Event(), trio.Event(), trio.Event(), trio.Event()

    async def waits(request: Request) -> Any:
        began.set()
        try:
            await trio.sleep_forever()
        finally:
            ended.set()

    async def down(request: Request) -> Any:
        began.set()
        with trio.CancelScope(shield=True):
            await finish.wait()
        ended.set()
        return {}

    async with serving(tmp_path, stopped, status=waits, down=down) as place:
        for verb in (b"status", b"down"):
            stream = await trio.open_unix_socket(os.fspath(place.socket_path))
            await stream.send_all(b'{"verb": "' + verb + b'"}\n')
            await began.wait()
            await stream.aclose()
            await trio.testing.wait_all_tasks_blocked(0.05)
            assert not stopped.is_set()
            if verb == b"down":
                assert not ended.is_set()
                finish.set()
            await ended.wait()
            began, ended = trio.Event(), trio.Event()
        await stopped.wait()


async def test_a_slow_follower_blocks_nobody_and_is_dropped(tmp_path: Path) -> None:
    from brokerdemo.cluster.event_log import EventLog

    log = EventLog(capacity=100)

    async def events(request: Request) -> Any:
        async for record in log.follow(0):
            await request.send(b'{"event":' + record.line + b"}\n")
        return {}

    async with serving(tmp_path, events=events) as place:
        slow = await trio.open_unix_socket(os.fspath(place.socket_path))
        await slow.send_all(b'{"verb": "events"}\n')
        for n in range(3_000):
            log.emit({"event": "x", "n": n, "filler": "y" * 1_000})  # never blocks, however slow the reader is
            if n % 100 == 0:
                assert (await exchange(place, b'{"verb": "ping"}\n'))[0]["ok"] is True
        got = b""
        while more := await slow.receive_some(1 << 20):
            got += more
        await slow.aclose()
        lines = [json.loads(line) for line in got.splitlines()]
        assert lines[-1]["ok"] is False
        assert "fell behind" in lines[-1]["error"]["what"]
        assert 0 < len(lines) < 3_000
        assert [line["event"]["seq"] for line in lines[:-1]] == list(range(1, len(lines)))


async def test_the_socket_is_private(tmp_path: Path) -> None:
    async with serving(tmp_path) as place:
        assert stat.S_IMODE(place.socket_path.stat().st_mode) == 0o600
        assert stat.S_IMODE(place.socket_path.parent.stat().st_mode) == 0o700


async def test_a_supervisor_that_exits_during_a_request_is_reported(tmp_path: Path) -> None:
    path = tmp_path / "s"
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(os.fspath(path))
    listener.listen()

    def accept_and_leave() -> None:
        peer, _ = listener.accept()
        peer.recv(100)
        peer.sendall(b'{"step": {}}\n{"ok": tr')
        peer.close()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.to_thread.run_sync, accept_and_leave)
        with pytest.raises(ClusterError, match="the connection ended during status"):
            await AsyncControlClient(path).call("status")
        nursery.start_soon(trio.to_thread.run_sync, accept_and_leave)
        with pytest.raises(ClusterError, match="the connection ended during status"):
            await trio.to_thread.run_sync(lambda: client.ControlClient(path).call("status"))
    listener.close()
    with pytest.raises(ClusterError, match="no supervisor answers"):
        await AsyncControlClient(path).call("status")
    with pytest.raises(ClusterError, match="no supervisor answers"):
        client.ControlClient(path).call("status")


@pytest.mark.parametrize(
    ("verb", "arguments", "what"),
    [
        ("status", {"brief": 1}, "status: brief=1 is not true or false"),
        ("topics_describe", {"name": 3}, "topics_describe: name=3 is not a string"),
        ("topics_describe", {}, "topics_describe needs name"),
        ("inject", {"targets": 1}, "inject needs kind"),
        ("add", {"brokers": True}, "add: brokers=True is not a whole number"),
        ("add", {"brokers": 1.5}, "add: brokers=1.5 is not a whole number"),
        ("add", {"brokers": 201}, "the number of brokers is out of bounds: 201"),
        ("add", {"within_ms": "1s"}, "add: within_ms='1s' is not a number"),
        ("add", {"within_ms": -0.5}, "within_ms is out of bounds: -0.5"),
        ("add", {"within_ms": math.nan}, "within_ms is out of bounds: nan"),
        ("pause", {"targets": 1, "for_ms": 7_200_000}, "the duration is out of bounds: 2h"),
        ("emit", {"event": []}, "emit: event=[] is not a JSON object"),
        ("events", {"since": -1}, "since is out of bounds: -1"),
        ("events", {"names": "mark"}, "events: names='mark' is not a JSON array"),
        ("kill", {"targets": {}}, "kill: targets={} is not a whole number or a string or a JSON array"),
        ("kill", {"targets": [1, None]}, "kill: an item of targets=None is not a whole number or a string"),
        ("heal", {"faults": []}, "the number of targets is out of bounds: 0"),
    ],
)
async def test_an_argument_that_does_not_fit_the_signature_is_a_usage_error(
    tmp_path: Path, verb: str, arguments: dict[str, Any], what: str
) -> None:
    async with serving(tmp_path) as place:
        with pytest.raises(ClusterError) as caught:
            await AsyncControlClient(place.socket_path).call(verb, **arguments)
    assert (caught.value.code, caught.value.what) == (Code.USAGE, what)


async def test_a_method_gets_the_given_arguments_and_the_defaults_of_its_protocol(tmp_path: Path) -> None:
    class Echo:
        async def pause(self, **arguments: Any) -> Any:
            return arguments

    async with serving(tmp_path, pause=lambda request: request.call.run_on(Echo())) as place:
        (answer,) = await exchange(place, b'{"verb": "pause", "targets": ["1", 2], "wait": null, "within_ms": 1.5}\n')
    assert answer["result"] == {"targets": ["1", 2], "for_ms": None, "wait": False, "within_ms": 1.5}


async def test_a_time_on_the_clock_of_a_machine_that_has_run_for_a_year_is_accepted(tmp_path: Path) -> None:
    async with serving(tmp_path) as place:
        call = verbs.check(since_ns=365 * 86_400 * 10**9, within_ms=math.inf)
        assert await AsyncControlClient(place.socket_path).call(call) == {"verb": "check"}
