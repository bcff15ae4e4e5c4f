"""The supervisor: the process that manages a cluster on one host, from `up` to `down`.

It holds the cluster's lock, starts the processes, serves the control socket, and finally stops everything. The kernel
releases the lock however the supervisor exits, and no child inherits it. If the start fails or the launcher exits
early, the supervisor stops what it has started and restores the data directories. The zygote and the supervisor always
exit together.
"""

import contextlib
import fcntl
import gc
import os
import shutil
import signal
import socket
import sys
import traceback
from functools import partial
from typing import Any

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.background import Background
from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket import client, verbs
from brokerdemo.cluster.control_socket.server import ControlServer, Request, listen
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.operations.access import AccessRequests
from brokerdemo.cluster.operations.brokers import BrokerRequests
from brokerdemo.cluster.operations.fault_rules import RuleRequests
from brokerdemo.cluster.operations.faults import FaultRequests
from brokerdemo.cluster.operations.load import LoadRequests
from brokerdemo.cluster.operations.logins import LoginRequests
from brokerdemo.cluster.operations.outlook import OutlookRequests
from brokerdemo.cluster.operations.status import StatusRequests
from brokerdemo.cluster.operations.topics import ZnodeAdmin
from brokerdemo.cluster.operations.traffic import ReportRequests
from brokerdemo.cluster.processes.child import ZygoteClient
from brokerdemo.cluster.processes.fault_table import FaultTable
from brokerdemo.cluster.replies import UpReply
from brokerdemo.cluster.startup import Startup
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common import errors
from brokerdemo.common.errors import ClusterError, Code

type LauncherPipe = trio.StapledStream[trio.lowlevel.FdStream, trio.lowlevel.FdStream]

# The model keeps much of what it allocates. With CPython's default of 700, garbage collection took a sixth of the
# supervisor's CPU time in a restart with 10,000 partitions.
GC_THRESHOLD = 50_000


def main(args: dict[str, Any], zygote: socket.socket, launcher: tuple[int, int]) -> int:
    """Run a cluster until it is stopped, and return the exit code. The zygote calls this in a forked process.

    `launcher` holds the file descriptors of the pipes from and to the launcher.
    """
    from_launcher, to_launcher = launcher
    zygote.set_inheritable(False)
    options = UpOptions.from_json(args["options"])
    paths = state_dir.layout(options.name)
    lock = os.open(paths.lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.write(to_launcher, client.encode({"ok": False, "error": state_dir.already_running(paths).to_json()}))
        return Code.CONFLICT
    os.truncate(paths.supervisor_log, 0)  # discard the errors of earlier clusters with this name
    gc.set_threshold(GC_THRESHOLD)
    code: int = trio.run(Supervisor(options, paths, args, zygote).run, from_launcher, to_launcher)
    return code


class LocalRequests(
    StatusRequests,
    FaultRequests,
    RuleRequests,
    BrokerRequests,
    LoadRequests,
    LoginRequests,
    OutlookRequests,
    ReportRequests,
    AccessRequests,
    ZnodeAdmin,
):
    """Serves every request of the control socket."""


def _only_waits(call: verbs.Call[Any]) -> bool:
    """Return True for a request of a client that waits. It must not slow a large failover down (`backlog.py`)."""
    return call.verb in ("await", "obstacle", "ping") or (call.verb == "events" and bool(call.arguments.get("follow")))


async def execute(context: ClusterContext, request: Request) -> object:
    if not _only_waits(request.call):
        context.log.catch_up()
    requests: verbs.LocalSupervisor = LocalRequests(context, request)
    return await request.call.run_on(requests)


class Supervisor:
    """Starts a cluster, serves its control socket, and stops it."""

    def __init__(
        self, options: UpOptions, paths: state_dir.StateDir, args: dict[str, Any], zygote: socket.socket
    ) -> None:
        self._options = options
        self._paths = paths
        self._args = args
        self._zygote = zygote
        self._stopped = trio.Event()
        self._exit_code = 0

    async def run(self, from_launcher: int, to_launcher: int) -> int:
        """Start the cluster, serve it until it is stopped, and return the exit code."""
        log = EventLog()
        listener = listen(self._paths)
        pipe = trio.StapledStream(trio.lowlevel.FdStream(to_launcher), trio.lowlevel.FdStream(from_launcher))
        try:
            async with trio.open_nursery() as nursery:
                background = Background(nursery)
                forks = ZygoteClient(self._zygote, FaultTable(background))
                self._context = context = ClusterContext(
                    self._options,
                    self._paths,
                    zygote_pid=self._args["zygote_pid"],
                    forks=forks,
                    log=log,
                    nursery=background,
                )
                server = ControlServer(partial(execute, context), self._stopped)
                nursery.start_soon(self._watch_zygote, forks)
                nursery.start_soon(log.write)
                background.start_soon(context.partition_checks.run)
                background.start_soon(context.sampler.run)
                background.start_soon(context.copies.run)
                background.start_soon(context.copies.discover)
                nursery.start_soon(self._handle_signals)
                nursery.start_soon(trio.serve_listeners, server.serve, [listener])
                nursery.start_soon(self._start, pipe)
                if self._options.ends_with_owner:
                    nursery.start_soon(self._end_with_owner)
                await self._stopped.wait()
                nursery.cancel_scope.cancel()
        finally:
            with contextlib.suppress(OSError):
                self._paths.socket_path.unlink()
            log.flush()
        return self._exit_code

    async def _watch_zygote(self, forks: ZygoteClient) -> None:
        await forks.run()
        if not self._context.brokers.stopping:
            # The zygote's children were killed with it, and no process can be forked any more.
            self._context.log.emit({"event": "cluster_stopping", "reason": "the zygote ended"})
            self._context.brokers.stopping = True
            self._exit_code = 1
        self._stopped.set()

    async def _handle_signals(self) -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async for _ in signals:
                # A second signal turns the graceful stop into SIGKILL.
                self._context.nursery.start_soon(self._stop_by_signal, self._context.brokers.stopping)

    async def _end_with_owner(self) -> None:
        await trio.to_thread.run_sync(state_dir.wait_owner, self._paths, abandon_on_cancel=True)
        await self._context.stop(force=True, reason="its owner ended")
        shutil.rmtree(self._paths.state_dir, ignore_errors=True)
        self._stopped.set()

    async def _stop_by_signal(self, force: bool) -> None:
        await self._context.stop(force=force, reason="signal")
        self._stopped.set()

    # --- starting the cluster

    async def _start(self, launcher: LauncherPipe) -> None:
        """Start the cluster and report the result to the launcher. If the start fails, stop what was started."""
        try:
            answer = {"ok": True, "result": await self._start_unless_launcher_ends(launcher)}
        except Exception as error:
            known = errors.cause(error)
            if known is None:
                traceback.print_exc(file=sys.stderr)
                known = ClusterError(
                    Code.BUG, f"the start failed: {error!r}", "this is a bug", f"read {self._paths.supervisor_log}"
                )
            answer = {"ok": False, "error": known.to_json()}
        # If the launcher exits before it has read the result, treat the start as failed.
        self._context.data.is_started = bool(answer["ok"]) and await self._deliver(launcher, answer)
        failed = not self._context.data.is_started and not self._context.brokers.stopping
        if failed:
            self._exit_code = 1
            with trio.CancelScope(shield=True):
                await self._context.stop(force=True, reason="start failed")
        if not answer["ok"]:
            await self._deliver(launcher, answer)
        await launcher.aclose()
        if failed:
            self._stopped.set()

    async def _deliver(self, launcher: LauncherPipe, answer: dict[str, Any]) -> bool:
        """Send the result of the start to the launcher, and return True if the launcher acknowledged it."""
        with contextlib.suppress(trio.BrokenResourceError):
            await launcher.send_all(client.encode(answer))
            return bool(await launcher.receive_some(1))
        return False

    async def _start_unless_launcher_ends(self, launcher: LauncherPipe) -> UpReply:
        result: UpReply | None = None

        async def report_step(name: str, detail: str, ms: float) -> None:
            await launcher.send_all(client.encode({"step": {"name": name, "detail": detail, "ms": ms}}))

        startup = Startup(self._context, self._args["asked_ns"], self._args["loaded"], report_step)

        async def watch_launcher(scope: trio.CancelScope) -> None:
            with contextlib.suppress(trio.BrokenResourceError):
                while await launcher.receive_some(1024):
                    pass
            scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch_launcher, nursery.cancel_scope)
            with trio.move_on_after(self._options.ready_within_ms / 1000) as starting:
                result = await startup.run()
            nursery.cancel_scope.cancel()
        if starting.cancelled_caught:
            raise startup.too_slow()
        if result is None:
            raise ClusterError(
                Code.INTERRUPTED, "the start was interrupted", "the command that started it has exited", ""
            )
        return result
