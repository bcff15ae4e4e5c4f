"""Connects the product to the simulated system, by replacing the names through which it reaches the real one.

This is the complete list of what differs from production. The product itself has no branch for the simulation.
"""

import gc
import os
import random
import select
import socket
import sys
import time
import uuid
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import trio

from . import threads, trio_process
from .kernel import kernel
from .network import Pipe, Socket, network

UNIX_TIME_S = 1_700_000_000


def install() -> None:
    """Replace the system for the rest of this process's life. Call it before anything imports the product."""
    assert "coordination.client" not in sys.modules, "the product has already bound the real clock and sockets"
    trio_process.make_trio_deterministic()
    _replace_clocks_and_randomness()
    _replace_sockets()
    _replace_threads()
    _replace_disks()
    _replace_addresses()


def _replace_clocks_and_randomness() -> None:
    time.monotonic = lambda: kernel.now
    time.monotonic_ns = lambda: int(kernel.now * 1e9)
    time.time = lambda: UNIX_TIME_S + kernel.now
    time.time_ns = lambda: UNIX_TIME_S * 10**9 + int(kernel.now * 1e9)
    uuid.uuid4 = lambda: uuid.UUID(int=kernel.random.getrandbits(128), version=4)
    # kazoo uses these for its jitter and the order of hosts.
    random.random, random.randint = kernel.random.random, kernel.random.randint
    random.uniform, random.shuffle = kernel.random.uniform, kernel.random.shuffle


def _replace_sockets() -> None:
    from coordination.faults import sockets

    sockets.TcpSocket, sockets.network, sockets.accept = Socket, network, Socket.accept

    from kazoo.protocol.connection import ConnectionHandler

    from brokerdemo.broker import listener

    async def open_tcp_stream(host: str, port: int) -> sockets.TcpStream:
        return sockets.TcpStream(await network.connect(host, port))

    async def bind(_host: str, port: int) -> list[Socket]:
        return [Socket().listen_on(port)]

    trio.open_tcp_stream, listener.bind = open_tcp_stream, bind
    ConnectionHandler._expand_client_hosts = lambda self: [(host, host, port) for host, port in self.client.hosts]


def _replace_threads() -> None:
    from coordination.client import kazoo_handler, kazoo_sockets

    trio.to_thread.run_sync = threads.run_in_thread
    kazoo_handler.threading = SimpleNamespace(Event=threads.Event, Thread=threads.Thread)
    kazoo_handler.KazooHandler.event_object = threads.Event
    kazoo_handler.select = SimpleNamespace(poll=threads.Poll, POLLIN=select.POLLIN, POLLOUT=select.POLLOUT)
    kazoo_sockets.select = kazoo_handler.select
    kazoo_sockets.socket = SimpleNamespace(**{**vars(socket), "socketpair": lambda: (Pipe(),) * 2})


def _replace_disks() -> None:
    from brokerdemo.broker import data_directory
    from coordination import durable_file
    from coordination.faults import disk

    def failing(call: str, function: Callable[..., Any]) -> Callable[..., Any]:
        def call_or_fail(*arguments: object) -> Any:
            if hasattr(kernel.current, "disk"):
                kernel.current.disk.before(call)
            return function(*arguments)

        return call_or_fail

    os.fsync = durable_file.fsync = lambda fd: kernel.current.disk.sync(fd)
    os.scandir, os.pread = failing("open", os.scandir), failing("read", os.pread)
    disk.before_write = failing("write", disk.before_write)
    data_directory.boot_id = lambda: str(kernel.current.disk.boot)


def _replace_addresses() -> None:
    """Hash objects by serial number instead of by memory address, which decides the order of a set.

    A class that already has instances, such as `Api`, keeps its hash, because they may be keys of a dictionary.
    """
    import coordination.client.client
    import coordination.processors.pipeline  # noqa: F401

    serials: dict[int, int] = {}
    hashed = []  # keeps the objects alive, so that no other object gets the same id

    def serial(instance: object) -> int:
        try:
            return serials[id(instance)]
        except KeyError:
            hashed.append(instance)
            return serials.setdefault(id(instance), len(hashed))

    objects = gc.get_objects()
    instantiated = {base for kind in set(map(type, objects)) for base in kind.__mro__}
    classes = [each for each in objects if issubclass(type(each), type) and each not in instantiated]
    for each in classes:
        is_ours = str(each.__module__).startswith(("brokerdemo.", "coordination."))
        if each.__hash__ is object.__hash__ and (is_ours or each in trio_process.ORDERED_BY_ADDRESS):
            each.__hash__ = serial
