"""Broker registration: reclaiming an id after a restart, being fenced, and registering again."""

import json
import os
import signal
import socket
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.main import owner_of, run
from brokerdemo.broker.membership.data_directory import LOCK_FILE
from brokerdemo.broker.membership.fence import Fence
from brokerdemo.broker.settings.startup import StartSettings, parse
from brokerdemo.broker.znodes import Master, MasterEpoch, Worker
from coordination.storage.directory_lock import DirectoryLock

STRANGER = Worker("h", 1, "", "somebody else", "i")


async def test_a_broker_registers_with_the_port_it_bound_and_leaves_without_a_trace(cluster: Any) -> None:
    running = cluster.start(1, rack="r1")
    said = await running.events.first(event="broker_registered")
    value, stat = await cluster.zk.get(znodes.worker_path(1))
    worker = Worker.decode(value)
    assert (said["zxid"], said["incarnation"]) == (stat.czxid, worker.incarnation)
    assert (worker.rack, worker.owner) == ("r1", "owner-1")
    async with await trio.open_tcp_stream(worker.host, worker.port) as client:
        await client.send_all(b"hello")
        assert await client.receive_some(10) == b"", "an end of file, not a reset"
    await running.events.first(event="controller_elected")
    assert await running.stopped() == 0
    assert await cluster.zk.exists(znodes.worker_path(1)) is None
    assert await cluster.zk.exists(znodes.MASTER) is None
    assert [e["event"] for e in running.events.heard][-1] == "controller_resigned"


async def test_a_restarted_broker_replaces_its_registration_and_controller_znode_at_once(cluster: Any) -> None:
    """The old session is still alive, as after kill -9 without a death certificate (see KAFKA-14845)."""
    for path in znodes.PERSISTENT_PARENTS:
        await cluster.zk.create(path)
    await cluster.zk.create(znodes.MASTER_EPOCH, MasterEpoch(4).encode())
    old = Worker("h", 1, "", "owner-1", "the incarnation before")
    await cluster.zk.create(znodes.worker_path(1), old.encode(), ephemeral=True)
    await cluster.zk.create(znodes.MASTER, Master(1, 4, "owner-1", old.incarnation).encode(), ephemeral=True)
    running = cluster.start(1)
    assert (await running.events.first(event="broker_registered"))["replaced"] is True
    assert (await running.events.first(event="controller_elected"))["controller_epoch"] == 5
    value, stat = await cluster.zk.get(znodes.MASTER)
    assert Master.decode(value).controller_epoch == 5
    assert stat.ephemeral_owner != cluster.zk.session_id


async def test_a_broker_does_not_replace_another_controller_that_has_the_same_owner(cluster: Any) -> None:
    """A power cut has filled the owner files of both brokers with zeros."""
    await cluster.start(1, owner="\0" * 37).events.first(event="controller_elected")
    second = cluster.start(2, owner="\0" * 37)
    await second.events.first(event="broker_registered")
    await cluster.topic("t", (2, 1))
    await second.events.first(event="leader_started")
    assert [event["broker"] for event in cluster.events.all(event="controller_elected")] == [1]


async def test_a_registration_that_was_replaced_at_once_is_read_again(cluster: Any) -> None:
    """One multi deletes and recreates the znode, so the list of brokers does not change."""
    path = znodes.worker_path(9)
    await cluster.zk.ensure_path(znodes.WORKERS)
    await cluster.zk.create(path, STRANGER.encode(), ephemeral=True)
    await cluster.up(1)
    metadata = cluster.brokers[1].broker.metadata

    def knows(port: int) -> bool:
        return 9 in metadata.brokers and metadata.brokers[9].worker.port == port

    assert await metadata.until(lambda: knows(1), 30)
    again = replace(STRANGER, port=2)
    await cluster.zk.multi([coordination.Delete(path), coordination.Create(path, again.encode(), ephemeral=True)])
    assert await metadata.until(lambda: knows(2), 30)


async def test_an_id_of_another_owner_is_rejected_with_code_4(cluster: Any, capsys: pytest.CaptureFixture[str]) -> None:
    await cluster.zk.create(znodes.worker_path(1), STRANGER.encode(), ephemeral=True, makepath=True)
    running = cluster.start(1, session_timeout_ms=400)
    await running.ended.wait()
    assert running.code == 4
    assert "broker id 1 is taken" in capsys.readouterr().err
    assert Worker.decode((await cluster.zk.get(znodes.worker_path(1)))[0]) == STRANGER


async def test_a_broker_waits_for_another_owner_of_its_id_to_leave(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, watch_exists, waiting = znodes.worker_path(1), coordination.Client.watch_exists, trio.Event()

    def spy(zk: coordination.Client, watched: str) -> Any:
        if watched == path:
            waiting.set()
        return watch_exists(zk, watched)

    monkeypatch.setattr(coordination.Client, "watch_exists", spy)
    await cluster.zk.create(path, STRANGER.encode(), ephemeral=True, makepath=True)
    running = cluster.start(1, session_timeout_ms=10_000)
    with trio.fail_after(60):
        await waiting.wait()
    await cluster.zk.delete(path)
    assert (await running.events.first(event="broker_registered"))["replaced"] is False


async def test_a_newer_incarnation_makes_the_older_one_exit(cluster: Any) -> None:
    older = cluster.start(1)
    await older.events.first(event="broker_registered")
    newer = cluster.start(1)
    await newer.events.first(event="broker_registered")
    await older.ended.wait()
    assert older.code == 4
    assert older.events.all(event="broker_fenced")


async def test_a_registration_deleted_by_hand_is_recreated(cluster: Any) -> None:
    running = cluster.start(1)
    first = await running.events.first(event="broker_registered")
    await running.events.first(event="controller_elected")  # the last event of its startup
    since = len(running.events.heard)
    await cluster.zk.delete(znodes.worker_path(1))
    again = await running.events.first(since, event="broker_registered")
    assert again["zxid"] > first["zxid"]
    assert running.events.heard[since]["event"] == "broker_fenced"


async def test_a_registration_overwritten_with_an_invalid_value_is_recreated(cluster: Any) -> None:
    running = cluster.start(1)
    await running.events.first(event="controller_elected")
    since = len(running.events.heard)
    await cluster.zk.set(znodes.worker_path(1), b"junk")
    again = await running.events.first(since, event="broker_registered")
    value, stat = await cluster.zk.get(znodes.worker_path(1))
    assert (znodes.Worker.decode(value).port, stat.czxid) == (again["port"], again["zxid"])
    fenced = await running.events.first(since, event="broker_fenced")
    assert "overwritten" in fenced["reason"]
    assert fenced["has_session"]


async def test_a_broker_outlives_its_session_but_not_its_supervisor(cluster: Any) -> None:
    """Another client closes the session with the broker's death certificate. Later, the supervisor dies."""
    child = cluster.child(1)
    first = await child.events.first(event="broker_registered")
    await child.events.first(event="controller_elected")
    since = len(child.events.heard)
    assert child.certificate is not None
    outcome = await coordination.close_session(
        cluster.connect, child.certificate["session_id"], bytes.fromhex(child.certificate["password"])
    )
    assert outcome is coordination.CloseOutcome.CLOSED
    again = await child.events.first(since, event="broker_registered")
    assert again["zxid"] > first["zxid"]
    assert child.events.heard[since]["event"] == "broker_fenced"
    child.channel.shutdown(socket.SHUT_RDWR)
    assert await child.ended() == 0


async def test_a_paused_controller_is_fenced_before_anything_else(cluster: Any) -> None:
    """The controller is stopped with SIGSTOP for longer than its session timeout, and resumes as a zombie."""
    zombie = cluster.child(1, session_timeout_ms=4000)
    await zombie.events.first(event="controller_elected", controller_epoch=1)
    await cluster.up(2, 3)
    soon = znodes.Config({"leader.imbalance.check.interval.seconds": "1"})
    await cluster.zk.set(znodes.CONFIG_CLUSTER, soon.encode())
    await cluster.topic("t", (1, 2, 3))
    since, said = len(zombie.events.heard), len(cluster.events.heard)
    zombie.signal(signal.SIGSTOP)
    await cluster.events.first(said, event="controller_elected", controller_epoch=2)
    led = await cluster.events.first(said, event="leader_started", topic="t")
    assert (led["broker"], led["leader_epoch"]) == (2, 1)
    zombie.signal(signal.SIGCONT)
    await zombie.events.first(since, event="broker_registered")
    first, *later = zombie.events.heard[since:]
    assert (first["event"], first["broker"]) == ("broker_fenced", 1)
    assert [e for e in later if e["event"] == "controller_resigned"]
    state = await cluster.becomes("t", 0, lambda s: s.leader == 1)
    assert state.leader_epoch > 1
    leader = await zombie.events.first(since, event="leader_started")
    assert leader["leader_epoch"] == state.leader_epoch


async def test_a_short_pause_fences_the_broker_until_its_registration_is_confirmed(cluster: Any) -> None:
    """The pause exceeds 2/3 of the session timeout by the broker's clock, but the session survives."""
    child = cluster.child(1, session_timeout_ms=20_000)
    first = await child.events.first(event="broker_registered")
    await child.events.first(event="controller_elected")  # the last event of its startup
    # The child's clock cannot be mocked, so shrink the session timeout until a short pause is too long.
    value = znodes.Config({"session.timeout.ms": "1000"}).encode()
    await cluster.zk.set(znodes.CONFIG_CLUSTER, value)
    await child.events.first(event="config_applied", znode=znodes.CONFIG_CLUSTER)
    since = len(child.events.heard)
    child.signal(signal.SIGSTOP)
    with trio.move_on_after(0.8):
        await cluster.events.first(event="never")  # 800 ms of silence are the fault injected here
    child.signal(signal.SIGCONT)
    fenced = await child.events.first(since, event="broker_fenced")
    assert child.events.heard[since] == fenced
    after = await child.events.first(since, event=["broker_unfenced", "broker_registered"])
    assert after["zxid"] >= first["zxid"]


async def test_a_broker_killed_and_started_again_does_not_wait_for_its_old_session(cluster: Any) -> None:
    """After kill -9 without a death certificate, the old session outlives this test's timeouts.

    The new process must nevertheless register and become the controller.
    """
    killed = cluster.child(1, session_timeout_ms=60_000)
    first = await killed.events.first(event="broker_registered")
    await killed.events.first(event="controller_elected", controller_epoch=1)
    killed.signal(signal.SIGKILL)
    await killed.ended()
    again = cluster.start(1, session_timeout_ms=60_000)
    registered = await again.events.first(event="broker_registered")
    await again.events.first(event="controller_elected", controller_epoch=2)
    assert registered["replaced"] is True
    assert registered["zxid"] > first["zxid"]


@pytest.mark.parametrize("how", ["signal", "channel"])
async def test_a_graceful_stop_resigns_and_unregisters(cluster: Any, how: str) -> None:
    child = cluster.child(1)
    await child.events.first(event="controller_elected")
    if how == "signal":
        child.signal(signal.SIGTERM)
    else:
        await child.channel.send(json.dumps({"do": "stop"}).encode() + b"\n")
    assert await child.ended() == 0
    assert await cluster.zk.exists(znodes.worker_path(1)) is None
    await child.events.first(event="controller_resigned", reason="stopping")
    assert child.events.all(event="broker_fenced") == []


async def test_a_port_in_use_exits_with_code_4(cluster: Any, capsys: pytest.CaptureFixture[str]) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        running = cluster.start(1, port=taken.getsockname()[1])
        await running.ended.wait()
    assert running.code == 4
    assert "cannot start" in capsys.readouterr().err


def test_a_directory_in_use_exits_with_code_4(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    lock = DirectoryLock(tmp_path, LOCK_FILE)
    assert run(StartSettings(broker_id=1, data_dir=str(tmp_path))) == 4
    lock.release()
    assert f"the data directory {tmp_path} is in use by process {os.getpid()}" in capsys.readouterr().err


def test_the_owner_is_kept_with_the_data(tmp_path: Path) -> None:
    options = StartSettings(broker_id=1, data_dir=str(tmp_path / "b1"))
    assert owner_of(options) == owner_of(options)
    assert owner_of(StartSettings(broker_id=1, data_dir=str(tmp_path / "b2"))) != owner_of(options)
    assert owner_of(StartSettings(broker_id=1, owner="me", data_dir=str(tmp_path / "b1"))) == "me"


@pytest.mark.parametrize("wrong", [{"broker_id": -1}, {"port": 70000}, {"session_timeout_ms": 1}, {"connect": ""}])
def test_invalid_start_settings_are_rejected(wrong: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="broker"):
        StartSettings(**{"broker_id": 1, **wrong})


def test_the_command_parses_durations_and_exits_with_code_2_on_bad_ones(capsys: pytest.CaptureFixture[str]) -> None:
    given = ["--id", "3", "--connect", "zoo:2181", "--session-timeout", "2s", "--log-level", "debug"]
    wanted = StartSettings(broker_id=3, connect="zoo:2181", session_timeout_ms=2000, data_dir="brokers/3")
    assert parse(given, Path) == (wanted, "debug")
    assert parse([*given, "--temporary"], Path)[0].data_dir is None
    for wrong, reason in (("1ms", "use 100 to 86400000 ms"), ("soon", "'soon' is not a duration")):
        with pytest.raises(SystemExit, match="2"):
            parse([*given, "--session-timeout", wrong], Path)
        assert reason in capsys.readouterr().err


# --- the fence, with a fake clock


class Session:
    """A stand-in for the coordination client, with only what a `Fence` reads."""

    def __init__(self) -> None:
        self.session_timeout_ms = 900
        self.state = coordination.ConnectionState.CONNECTED
        self.heard_s = 0.0

    def last_heard(self) -> float:
        return self.heard_s


FENCES = [
    # now, last heard, last check, connection state, start of the expected reason
    (0.5, 0.5, 0.4, "connected", None),
    (0.7, 0.65, 0.0, "connected", "stalled for 700 ms"),
    (0.7, 0.05, 0.6, "connected", "coordination service not heard for 650 ms"),
    (0.1, 0.1, 0.1, "lost", "the session expired"),
]


@pytest.mark.parametrize(("now", "heard", "looked", "state", "reason"), FENCES)
def test_conditions_that_fence_a_broker(
    now: float, heard: float, looked: float, state: str, reason: str | None
) -> None:
    clock, said, session = [0.0], list[str](), Session()
    fence = Fence(said.append, now_s=lambda: clock[0])
    fence.attach(session)  # type: ignore[arg-type]
    clock[0] = session.heard_s = looked
    fence.tick()
    clock[0], session.heard_s, session.state = now, heard, coordination.ConnectionState(state)
    fence.check()
    fence.check()
    assert fence.fenced == (reason is not None)
    assert len(said) == (reason is not None)
    assert reason is None or said[0].startswith(reason)


def test_a_broker_that_gives_up_its_session_serves_nothing_more() -> None:
    reasons: list[str] = []
    fence = Fence(reasons.append, now_s=lambda: 0.0)
    fence.attach(Session())  # type: ignore[arg-type]
    fence.detach()
    assert (fence.fenced, reasons) == (True, [])


async def test_until_lifted_blocks_while_fenced() -> None:
    fence = Fence(lambda _: None, now_s=lambda: 0.0)
    fence.attach(Session())  # type: ignore[arg-type]
    await fence.until_lifted()
    fence.fence("because")
    assert fence.fenced
    async with trio.open_nursery() as nursery:
        nursery.start_soon(fence.until_lifted)
        await trio.testing.wait_all_tasks_blocked()
        fence.lift()
    assert not fence.fenced
