"""Replaces the names through which the coordination server reaches epoll, pipes, signals and the garbage collector."""

import fcntl
import os
import time
from contextlib import nullcontext
from types import SimpleNamespace
from unittest import mock

import trio

from . import threads
from .kernel import kernel
from .network import Pipe, Socket, network

READABLE, WRITABLE = 1, 2
POLLS_AT_ONCE_MAX = 3000


def install() -> None:
    from coordination.server import (
        client_listeners,
        client_port,
        group_commit,
        main,
        member_ports,
        server_loop,
        snapshots_and_recovery,
    )
    from coordination.storage import directory_lock

    client_listeners.listen = member_ports.listen = lambda ip, port, *_, **_hint: Socket().listen_on(port, ip)
    client_port.Poller = Poller
    client_port.source_of = lambda _host, _port: "any"  # so that every client's socket gets the network's faults
    for module in (client_port, member_ports):
        module.READABLE, module.WRITABLE = READABLE, WRITABLE
    group_commit.threading = SimpleNamespace(Event=threads.Event, Thread=threads.Thread)
    group_commit.select = SimpleNamespace(select=_wait_readable)
    group_commit.os = SimpleNamespace(
        pipe=lambda: (Pipe().fileno(),) * 2,
        set_blocking=lambda _fd, _blocking: None,
        read=lambda fd, size: network.sockets[fd].recv(size),
        write=lambda fd, data: network.sockets[fd].send(data),
        close=lambda fd: network.sockets[fd].close(),
    )
    for module in (main, server_loop, snapshots_and_recovery):  # so that checks can compare a ctime with `kernel.now`
        module.time = SimpleNamespace(**{**vars(time), "time_ns": time.monotonic_ns})
    trio.open_signal_receiver = lambda *_signals: nullcontext(kernel.current.signals)
    snapshots_and_recovery.gc = mock.MagicMock()
    # The descriptors of a killed process stay open, and all processes have the same pid, which differs between runs.
    directory_lock.fcntl = SimpleNamespace(**{**vars(fcntl), "flock": lambda _fd, _operation: None})
    directory_lock.os = SimpleNamespace(**{**vars(os), "getpid": lambda: 1})


def _wait_readable(descriptors: list[int], *_others: list[int]) -> None:
    sockets = [network.sockets[fd] for fd in descriptors]
    if not any(socket.is_readable for socket in sockets):
        kernel.current.block(None, *sockets)


class Poller(Socket):
    """A level-triggered epoll object. Like a socket, it has a descriptor, which is readable while a socket is ready."""

    def __init__(self) -> None:
        super().__init__()
        self._masks: dict[int, int] = {}
        self._polled_s, self._polls = 0.0, 0

    @property
    def is_readable(self) -> bool:
        return bool(self._events())

    def add(self, fd: int) -> None:
        assert fd not in self._masks
        network.sockets[fd].wake_reader = lambda: self.wake_reader()
        self._masks[fd] = READABLE
        self.wake_reader()

    def change(self, fd: int, *, read: bool, write: bool) -> None:
        assert fd in self._masks
        self._masks[fd] = READABLE * read | WRITABLE * write
        self.wake_reader()

    def remove(self, fd: int) -> None:
        del self._masks[fd]

    def ready(self) -> list[tuple[int, int]]:
        """Return the ready sockets in a random order. Fail the history if the server spins, which stops the clock."""
        self._polled_s, self._polls = kernel.now, self._polls + 1 if self._polled_s == kernel.now else 0
        if self._polls > POLLS_AT_ONCE_MAX:
            kernel.fail(f"{self.process.name} spins")
            self.process.abandon_turn()
        events = self._events()
        kernel.random.shuffle(events)
        return events

    def _events(self) -> list[tuple[int, int]]:
        ready = []
        for fd, mask in self._masks.items():
            socket = network.sockets[fd]
            events = READABLE if socket.is_readable and (mask & READABLE or socket.has_failed) else 0
            if mask & WRITABLE and socket.free_bytes:
                events |= WRITABLE
            if events:
                ready.append((fd, events))
        return ready
