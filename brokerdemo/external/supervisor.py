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
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from typing import Any, cast

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import client, verbs
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.control_socket.server import ControlServer, listen
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.state_dir import StateDir
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external import notices
from brokerdemo.external.commands import ExternalOptions
from brokerdemo.external.drill_report import DrillReport
from brokerdemo.external.external_cluster import HANDLERS, ExternalCluster


@dataclass(frozen=True, slots=True, kw_only=True)
class Needs:
    """The requirements that a scenario or a test suite places on an external cluster."""

    brokers: int = 1
    away: int = 1
    """The number of brokers that are killed or paused at the same time."""
    controller: bool = False
    """Whether the controller is the target of a fault, so that it must be one of the brokers."""
    owns_new_topics: bool = False
    """Whether every topic that appears during the run belongs to it, as on a dedicated cluster."""


class NotRestored(ClusterError):
    """An external cluster could not be restored to its state before the run."""

    def __init__(self, problems: list[str]) -> None:
        why = "\n  ".join(problems)
        super().__init__(Code.UNHEALTHY, "the cluster could not be restored", why)


class InterruptedUnrestored(KeyboardInterrupt):
    """A run was interrupted, and its external cluster is not restored. The message says what remains."""


@contextmanager
def supervised(
    options: ExternalOptions,
    needs: Needs,
    name: str,
    seed: int,
    on_report: Callable[[DrillReport], object] = lambda report: None,
) -> Iterator[StateDir]:
    """Run a supervisor for an external cluster during a `with` block. Call `on_report` after the cleanup.

    Raises ClusterError on entry if the cluster is unfit for faults, and `NotRestored` on exit if the cleanup fails.
    That error replaces any exception of the block. After Ctrl-C it is `InterruptedUnrestored`.
    """
    place = state_dir.layout(name)
    with state_dir.own(place):
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", "brokerdemo.external.supervisor", name],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True,
        )  # fmt: skip
        assert process.stdin is not None
        assert process.stdout is not None
        with process.stdin as to, process.stdout as answers:
            to.write(client.encode({"options": asdict(options), "needs": asdict(needs), "seed": seed}))
            to.close()
            answer = client.decode(answers.readline() or b'{"error": {"what": "the supervisor has died"}}')
        if "error" in answer:
            process.wait()
            shutil.rmtree(place.state_dir, ignore_errors=True)
            raise ClusterError.from_json(answer["error"])
        try:
            yield place
        finally:
            is_interrupted = isinstance(sys.exception(), KeyboardInterrupt)
            if is_interrupted:
                notices.say(notices.INTERRUPTED)
            try:
                reply = ControlClient(place.socket_path).call(verbs.down())
                problems = reply["problems"]
                on_report(cast("DrillReport", reply.get("drill")))
            except KeyboardInterrupt:
                raise InterruptedUnrestored(
                    "the cluster is not restored yet; that continues in the background"
                ) from None
            except ClusterError as error:
                problems = [f"its state is unknown, because the supervisor has ended: {error.what}"]
                process.kill()
            process.wait()
            shutil.rmtree(place.state_dir, ignore_errors=True)
            if problems:
                raise InterruptedUnrestored(str(NotRestored(problems))) if is_interrupted else NotRestored(problems)


def main() -> int:
    """Run the supervisor. It reads its options as a JSON line from stdin, and reports success or an error on stdout."""
    place = state_dir.layout(sys.argv[1])
    request = json.loads(sys.stdin.readline())
    lock = os.open(place.lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    fcntl.flock(lock, fcntl.LOCK_EX)
    trio.run(_supervise, place, request)
    return 0


def _answer(message: dict[str, Any]) -> None:
    with os.fdopen(1, "wb") as out:
        out.write(client.encode(message))


async def _supervise(place: StateDir, request: dict[str, Any]) -> None:
    log, stopped = EventLog(), trio.Event()
    log.write_to(place.events)
    async with trio.open_nursery() as nursery:
        try:
            options, rng = ExternalOptions(**request["options"]), random.Random(request["seed"])
            cluster = ExternalCluster(options, rng, log, nursery)
            await cluster.arrive(**request["needs"])
        except ClusterError as error:
            _answer({"error": error.to_json()})
            nursery.cancel_scope.cancel()
            return
        listener = listen(place)
        server = ControlServer(cluster, HANDLERS, stopped)
        nursery.start_soon(log.write)
        nursery.start_soon(trio.serve_listeners, server.serve, [listener])
        nursery.start_soon(_end_with_owner, place, cluster, stopped)
        _answer({"ok": True})
        await stopped.wait()
        nursery.cancel_scope.cancel()
    log.flush()
    place.socket_path.unlink(missing_ok=True)


async def _end_with_owner(place: StateDir, cluster: ExternalCluster, stopped: trio.Event) -> None:
    """Restore the cluster and stop if the owner process exits. No client is left, so the outcome goes to stderr."""
    await trio.to_thread.run_sync(state_dir.wait_owner, place, abandon_on_cancel=True)
    notices.say("the run has ended abruptly; restoring the cluster")
    with trio.CancelScope(shield=True):  # a `down` whose client has left may stop the supervisor meanwhile
        problems = await cluster.leave()
    notices.say(str(NotRestored(problems)) if problems else "the cluster is restored")
    shutil.rmtree(place.state_dir, ignore_errors=True)
    stopped.set()


if __name__ == "__main__":
    raise SystemExit(main())
