"""Tests for how the supervisor handles a broker's events and exit. The test plays the broker's process."""

import json
import os
import socket
from pathlib import Path
from typing import Any

import pytest
import trio

from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.processes.broker_processes import LocalBroker, LocalBrokers, start_failed
from brokerdemo.cluster.processes.child import Child
from brokerdemo.common.errors import Code


class Forks:
    """A fake fork server. It forks nothing, and gives the test the broker's end of the event channel."""

    async def fork_with_socket(
        self, kind: str, name: object, options: object, log: Path
    ) -> tuple[Child, socket.socket]:
        ours, self.channel = socket.socketpair()
        return Child(os.getpid()), ours


async def test_a_broker_that_kept_its_session_is_registered_again(nursery: trio.Nursery, tmp_path: Path) -> None:
    forks: Any = Forks()
    log = EventLog()
    brokers = LocalBrokers(log, forks, certificates=False)
    broker = LocalBroker(1, {"port": 0}, tmp_path, tmp_path, brokers)
    await broker.start(nursery)
    with forks.channel as channel:
        for name, registered in (("broker_registered", True), ("broker_fenced", False), ("broker_unfenced", True)):
            before = log.last_seq
            channel.sendall(json.dumps({"event": name, "t_ns": 1, "broker": 1}).encode() + b"\n")
            await log.wait_change(after=before)
            assert broker.registered is registered, name


@pytest.mark.parametrize(("has_session", "cause"), [(False, "session_timeout"), (True, "unknown")])
async def test_an_edited_registration_is_not_blamed_on_the_session_timeout(has_session, cause, nursery, tmp_path):
    forks: Any = Forks()
    log = EventLog()
    brokers = LocalBrokers(log, forks, certificates=False)
    broker = brokers.by_id[1] = LocalBroker(1, {"port": 0}, tmp_path, tmp_path, brokers)
    await broker.start(nursery)
    with forks.channel as channel:
        for event in ({"event": "broker_registered"}, {"event": "broker_fenced", "has_session": has_session}):
            before = log.last_seq
            channel.sendall(json.dumps({**event, "t_ns": 1, "broker": 1}).encode() + b"\n")
            await log.wait_change(after=before)
        lost = {"event": "broker_lost", "broker": 1, "by": "unknown"}
        brokers.add_cause_of_loss(lost)
    assert lost["by"] == cause


async def test_a_start_that_fails_on_a_full_disk_is_not_reported_as_a_bug(tmp_path: Path) -> None:
    forks: Any = Forks()
    broker = LocalBroker(1, {"port": 0}, tmp_path, tmp_path, LocalBrokers(EventLog(), forks, certificates=False))
    broker.stderr_log.parent.mkdir(exist_ok=True)
    broker.stderr_log.write_text("error: broker 1 stops: No space left on device")
    error = start_failed(broker, {"code": Code.ENVIRONMENT})
    assert (error.code, "No space left" in error.why) == (Code.ENVIRONMENT, True)
