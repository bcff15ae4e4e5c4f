"""The fault table, through which the supervisor sends each process its active network, disk and request faults.

    supervisor  --{"number": 7, "network": ..., "disk": ...}-->  process
                <--7--  when every part of the table has been applied

The table has a row for each process and a part (a column) for each kind of fault. It does not interpret its cells:
their format is agreed between the command that sets a part and the code that applies it. A process receives its entire
row whenever a part changes. It gets the first row before it starts to run, so a process that starts during a fault is
affected from the beginning.
"""

import itertools
import json
import socket
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import trio

from brokerdemo.cluster.background import Background
from brokerdemo.faults.base import IN, OUT
from coordination.faults import sockets as network
lazy from brokerdemo.cluster.targets import Target
lazy from brokerdemo.common.event_types import FaultInjected

CLIENTS: Final = "clients"
PROBER: Final = "prober"
EVERY_PROCESS: Final = "*"
"""The key of a fault table row that applies to every process, including processes started later."""

CONFIRM_WITHIN_S = 2.0
"""A process that does not confirm a table within this time counts as hung. It applies the faults when it resumes."""

type _Delay = tuple[float, float]
"""The delay and the jitter of a link, in seconds."""
_NONE: Final = (0.0, 0.0)


def is_client_end(end: Target) -> bool:
    """Return True if the end of a link is `clients`, or one of them, such as `client:shop`."""
    return end == CLIENTS or network.is_one_client(end)


def network_rows(faults: Iterable[FaultInjected], ports: Mapping[Target, Sequence[int]]) -> dict[Target, Any]:
    """Compute the `network` part of the fault table from the active network faults.

    `ports` lists the ports of every broker and coordination server. A fault without `delay_ms` cuts its links. The peer
    `clients` means all Kafka clients, including the prober. If a link has several faults, the worst one applies.
    """
    # A broker that is added later gets the row `EVERY_PROCESS`. No other process has a link to a single client.
    all_brokers: list[Target] = [*(name for name in ports if isinstance(name, int)), EVERY_PROCESS]
    delays: dict[tuple[Target, Target], _Delay] = {}
    for fault in faults:
        cut = fault.get("delay_ms") is None
        delay = (network.FOREVER if cut else fault["delay_ms"] / 1000, fault.get("jitter_ms", 0) / 1000)
        targets = all_brokers if "part_of" in fault else [fault["target"]]
        for target, peer in itertools.product(targets, fault["peers"]):
            for link, missing in (((target, peer), IN), ((peer, target), OUT)):
                if fault["direction"] != missing:
                    delays[link] = max(delay, delays.get(link, _NONE))
    rows: dict[Target, list[dict[str, Any]]] = {}
    for process, peer in {pair for a, b in delays for pair in ((a, b), (b, a))}:
        (send_s, jitter_s), (receive_s, _) = delays.get((process, peer), _NONE), delays.get((peer, process), _NONE)
        if network.is_one_client(process):
            continue
        if process == CLIENTS:
            # The broker delays both directions for all clients. The prober only has to stop sending on a cut link.
            if network.FOREVER not in (send_s, receive_s):
                continue
            send_s = send_s if send_s == network.FOREVER else 0.0
        elif is_client_end(peer) and receive_s != network.FOREVER:
            send_s += receive_s  # external clients cannot delay requests, so delay the response by both
        names: list[Target] = [network.CLIENTS if peer == CLIENTS else peer]
        if not is_client_end(peer):
            names = [network.source(peer), *ports.get(peer, ())]
        link_faults = {"peers": names, "send_s": send_s, "receive_s": receive_s, "jitter_s": jitter_s}
        rows.setdefault(PROBER if process == CLIENTS else process, []).append(link_faults)
    return dict(rows)


class _Process:
    """The delivery state of the fault table for one process."""

    def __init__(self) -> None:
        self.running: Callable[[], bool] = lambda: False
        """Returns True if the process has been forked and is neither paused nor dead."""
        self.confirmed = 0
        self.telling = trio.CancelScope()

    def has(self, number: int) -> bool:
        """Return True if the process has applied table `number`, or is not running and so need not be waited for."""
        return self.confirmed >= number or not self.running()


class FaultTable:
    """Distributes the active faults to all processes. `nursery` must outlive those processes."""

    def __init__(self, nursery: Background) -> None:
        self._nursery = nursery
        self._parts: dict[str, Mapping[Target, Any]] = {}
        self._number = 1
        self._processes: dict[Target, _Process] = {}
        self._changed = trio.lowlevel.ParkingLot()
        """Tasks wait here for a new table or for a confirmation."""

    def open(self, name: Target) -> socket.socket:
        """Register a process that is about to be forked, and return the socket that it must inherit."""
        ours, theirs = socket.socketpair()
        if (before := self._processes.get(name)) is not None:
            before.telling.cancel()
        process = self._processes[name] = _Process()
        self._nursery.start_soon(
            self._send_tables, name, process, trio.SocketStream(trio.socket.from_stdlib_socket(ours))
        )
        return theirs

    def forked(self, name: Target, running: Callable[[], bool]) -> None:
        """Record that a process was forked. `announce` waits for its confirmation as long as `running()` is true."""
        self._processes[name].running = running

    async def announce(self, part: str, faults: Mapping[Target, Any]) -> list[Target]:
        """Replace one part of the table, and wait until every running process has applied it.

        `faults` has a JSON value for each affected process. Returns the processes that did not confirm in time. Paused
        processes are not waited for: they apply the table when they resume, and may send a few packets before that.
        """
        self._parts[part] = dict(faults)
        self._number += 1
        number = self._number
        self._changed.unpark_all()
        with trio.move_on_after(CONFIRM_WITHIN_S):
            while not all(process.has(number) for process in self._processes.values()):
                await self._changed.park()
        return [name for name, process in self._processes.items() if not process.has(number)]

    async def _send_tables(self, name: Target, process: _Process, stream: trio.SocketStream) -> None:
        """Send a process the latest table each time it has confirmed the previous one.

        A paused process therefore skips the intermediate tables.
        """
        with process.telling, suppress(trio.BrokenResourceError):
            async with stream:
                while True:
                    number = self._number
                    row = {part: rows.get(name, rows.get(EVERY_PROCESS)) for part, rows in self._parts.items()}
                    await stream.send_all(json.dumps({"number": number, **row}).encode() + b"\n")
                    if not await stream.receive_some():
                        break
                    process.confirmed = number
                    self._changed.unpark_all()
                    while self._number == number:
                        await self._changed.park()
        if self._processes.get(name) is process:
            del self._processes[name]
        self._changed.unpark_all()


def follow(fd: int, parts: Mapping[str, Callable[[Any], None]], on_end: Callable[[], object] = lambda: None) -> None:
    """Receive fault tables in a child process, and apply them.

    The first table is applied before this function returns; a thread applies the later ones, and calls `on_end` when
    the supervisor closes the socket `fd`. For each part that has changed, its function in `parts` is called with this
    process's cell, or with None if there is no such fault. The fault must be in effect when that function returns.
    """
    channel = socket.socket(fileno=fd)
    lines = channel.makefile("rb")
    present: dict[str, Any] = {}

    def apply_next() -> bool:
        line = lines.readline()
        if not line:
            return False
        table = json.loads(line)
        for part, apply in parts.items():
            if table.get(part) != present.get(part):
                apply(table.get(part))
        present.clear()
        present.update(table)
        channel.sendall(b"%d\n" % table["number"])
        return True

    def run() -> None:
        with channel, lines, suppress(ConnectionError):
            while apply_next():
                pass
        on_end()

    apply_next()
    threading.Thread(target=run, name="fault-table", daemon=True).start()
