"""Fault table: the supervisor tells each process the present faults of its links and its disk.

    supervisor  --{"number": 7, "network": ..., "disk": ...}-->  process
                <--7--  when every part of the table is in force

The table has a row for each process and a part for each kind of fault. What a part holds is a matter between the
command that announces it and the code that applies it in the process. A process receives the whole of its row whenever
a part changes. The first time is before it runs, so a process that starts during a fault has it from the beginning.
"""

import json
import socket
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, TypeAlias

import trio

from brokerdemo.cluster.targets import Target
from brokerdemo.observe.event_types import FaultInjected
from coordination.faults import sockets as network

CLIENTS: Final = "clients"
PROBER: Final = "prober"
EVERY_PROCESS: Final = "*"
"""The key of a row for all processes, including those that are added later."""
BOTH, OUT, IN = "both", "out", "in"
"""Directions, as the target sees them."""

CONFIRM_WITHIN_S = 2.0
"""A process that does not confirm in this time hangs. It applies the faults when it goes on."""

_Delay: TypeAlias = tuple[float, float]
"""Delay and jitter in seconds."""
_NONE: Final = (0.0, 0.0)


def network_rows(faults: Iterable[FaultInjected], ports: Mapping[Target, Sequence[int]]) -> dict[Target, Any]:
    """The part `network` of the table. `ports` has every broker and coordination server.

    A fault is an event `fault_injected` with a `target`, its `peers`, a `direction` and a `delay_ms`; without a delay
    the link is cut. `peers` may name `clients`: every Kafka client outside, and the prober, which stands for them. The
    worst fault of a link counts if it has several.
    """
    delays: dict[tuple[Target, Target], _Delay] = {}
    for fault in faults:
        cut = fault.get("delay_ms") is None
        delay = (network.FOREVER if cut else fault["delay_ms"] / 1000, fault.get("jitter_ms", 0) / 1000)
        for peer in fault["peers"]:
            for link, missing in (((fault["target"], peer), IN), ((peer, fault["target"]), OUT)):
                if fault["direction"] != missing:
                    delays[link] = max(delay, delays.get(link, _NONE))
    found: dict[Target, list[dict[str, Any]]] = {}
    for process, peer in {pair for a, b in delays for pair in ((a, b), (b, a))}:
        (send_s, jitter_s), (receive_s, _) = delays.get((process, peer), _NONE), delays.get((peer, process), _NONE)
        if process == CLIENTS:
            # The broker delays both directions for all its clients. The prober only keeps from sending into a cut.
            if network.FOREVER not in (send_s, receive_s):
                continue
            send_s = send_s if send_s == network.FOREVER else 0.0
        elif peer == CLIENTS and receive_s != network.FOREVER:
            send_s += receive_s  # a client cannot hold its requests back, so the answer waits for both
        names = [network.CLIENTS] if peer == CLIENTS else [network.source(peer), *ports.get(peer, ())]
        link_faults = {"peers": names, "send_s": send_s, "receive_s": receive_s, "jitter_s": jitter_s}
        found.setdefault(PROBER if process == CLIENTS else process, []).append(link_faults)
    return dict(found)


class _Process:
    """What the table knows of one process."""

    def __init__(self) -> None:
        self.running: Callable[[], bool] = lambda: False
        """Whether the process was forked and is neither paused nor dead."""
        self.confirmed = 0
        self.telling = trio.CancelScope()

    def has(self, number: int) -> bool:
        """Whether the process has this table in force, or cannot do anything without it."""
        return self.confirmed >= number or not self.running()


class FaultTable:
    """The present faults of all processes. `nursery` lives as long as they do."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._parts: dict[str, Mapping[Target, Any]] = {}
        self._number = 1
        self._processes: dict[Target, _Process] = {}
        self._changed = trio.lowlevel.ParkingLot()
        """Unparked by a new table, and by each confirmation."""

    def open(self, name: Target) -> socket.socket:
        """The end of a socket pair for a process that is about to be forked."""
        ours, theirs = socket.socketpair()
        if (before := self._processes.get(name)) is not None:
            before.telling.cancel()
        process = self._processes[name] = _Process()
        self._nursery.start_soon(self._tell, name, process, trio.SocketStream(trio.socket.from_stdlib_socket(ours)))
        return theirs

    def forked(self, name: Target, running: Callable[[], bool]) -> None:
        """The process exists: `announce` waits for it while `running` is true."""
        self._processes[name].running = running

    async def announce(self, part: str, faults: Mapping[Target, Any]) -> list[Target]:
        """Replace one part of the table, and wait until it is in force in every process.

        `faults` has a JSON value for each process that has faults of this kind; the others have none. Returns the
        processes that hang. A paused one is not waited for: it applies the table when it goes on, and may send a few
        packets before.
        """
        self._parts[part] = dict(faults)
        self._number += 1
        number = self._number
        self._changed.unpark_all()
        with trio.move_on_after(CONFIRM_WITHIN_S):
            while not all(process.has(number) for process in self._processes.values()):
                await self._changed.park()
        return [name for name, process in self._processes.items() if not process.has(number)]

    async def _tell(self, name: Target, process: _Process, stream: trio.SocketStream) -> None:
        """Send the newest table to a process whenever there is one and the process has confirmed the one before. So a
        paused process finds no long queue."""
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
    """Apply the first table, and each later one in a thread, until the supervisor is gone; then call `on_end`.

    `fd` is one end of a socket pair. A part that has changed is passed to its function in `parts`: whatever the
    supervisor has announced for this process, or None if there is no such fault. When the function returns, the fault
    must be in force.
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
