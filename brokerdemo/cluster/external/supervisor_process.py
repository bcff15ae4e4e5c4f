"""The supervisor process for an external Kafka cluster.

It serves a control socket, so that scenarios, tests and commands work as they do on a brokerdemo cluster. It exits on
`down`, or when the process that started it exits for any reason, and restores the cluster first. It runs in its own
session, so Ctrl-C interrupts neither it nor a command that is restarting a broker.
"""

import fcntl
import json
import os
import random
import shutil
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import client
from brokerdemo.cluster.control_socket.server import ControlServer, listen
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.external import journal, notices
from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.cluster.external.external_cluster import ExternalCluster, Owner
from brokerdemo.cluster.external.handlers import execute
from brokerdemo.cluster.external.journal import JournalFile
from brokerdemo.cluster.state_dir import StateDir
from brokerdemo.common.errors import ClusterError


def main() -> int:
    """Run the supervisor. It reads its options as a JSON line from stdin, and reports success or an error on stdout."""
    place = state_dir.layout(sys.argv[1])
    request = json.loads(sys.stdin.readline())
    lock = os.open(place.lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    fcntl.flock(lock, fcntl.LOCK_EX)
    trio.run(_supervise, place, request)
    return 0


def _answer(message: dict[str, Any]) -> None:
    with suppress(BrokenPipeError), os.fdopen(1, "wb") as out:  # `_end_with_owner` deals with an owner that has exited
        out.write(client.encode(message))


async def _supervise(place: StateDir, request: dict[str, Any]) -> None:
    log, stopped, owner_exited = EventLog(), trio.Event(), trio.Event()
    log.write_to(place.events)
    file = JournalFile(**{name: path and Path(path) for name, path in request["journal"].items()})
    # The directory of the sockets is the same for all of a user's state directories.
    owner = Owner(name=file.path.stem, pid=request["pid"], journal=file, lock_directory=place.socket_path.parent)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_watch_owner, place, owner_exited, arriving := trio.CancelScope())
        try:
            with arriving:
                options, rng = ExternalOptions(**request["options"]), random.Random(request["seed"])
                cluster = ExternalCluster(options, rng, log, nursery, owner)
                await cluster.arrive(**request["needs"])
        except ClusterError as error:
            _answer({"error": error.to_json()})
            nursery.cancel_scope.cancel()
            return
        if arriving.cancelled_caught:
            await cluster.lock.release()
            shutil.rmtree(place.state_dir, ignore_errors=True)
            nursery.cancel_scope.cancel()
            return
        listener = listen(place)
        server = ControlServer(partial(execute, place.name, cluster), stopped)
        nursery.start_soon(log.write)
        nursery.start_soon(trio.serve_listeners, server.serve, [listener])
        nursery.start_soon(_end_with_owner, place, cluster, file, owner_exited, stopped)
        _answer({"ok": True})
        await stopped.wait()
        nursery.cancel_scope.cancel()
    log.flush()
    place.socket_path.unlink(missing_ok=True)


async def _watch_owner(place: StateDir, exited: trio.Event, arriving: trio.CancelScope) -> None:
    await trio.to_thread.run_sync(state_dir.wait_owner, place, abandon_on_cancel=True)
    exited.set()
    arriving.cancel()


async def _end_with_owner(
    place: StateDir, cluster: ExternalCluster, file: JournalFile, owner_exited: trio.Event, stopped: trio.Event
) -> None:
    """Restore the cluster and stop if the owner process exits. No client is left, so the outcome goes to stderr."""
    await owner_exited.wait()
    notices.say("the run has ended abruptly; restoring the cluster")
    with trio.CancelScope(shield=True):  # a `down` whose client has left may stop the supervisor meanwhile
        await cluster.leave()
    notices.say(journal.conclusion(record := cluster.record()))
    if journal.is_settled(record):
        file.remove()
    shutil.rmtree(place.state_dir, ignore_errors=True)
    stopped.set()


if __name__ == "__main__":
    raise SystemExit(main())
