"""Connects the product to the simulated system, by replacing the names through which it reaches the real one.

With `file_seams.py` and `server_seams.py`, this is the complete list of what differs from production.
The product itself has no branch for the simulation.
"""

import datetime
import gc
import itertools
import os
import random
import select
import socket
import sys
import threading
import time
import traceback
import uuid
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import trio

from . import file_seams, server_seams, threads, trio_process
from .kernel import kernel
from .network import Pipe, Socket, network

UNIX_TIME_S = 1_700_000_000
# The CPU time that passes between two readings of `time.perf_counter`, with which code measures its own work.
STOPWATCH_STEP_S = 0.00003


def install() -> None:
    """Replace the system for the rest of this process's life. Call it before anything imports the product."""
    assert "coordination.client" not in sys.modules, "the product has already bound the real clock and sockets"
    trio_process.make_trio_deterministic()
    _replace_clocks_and_randomness()
    _forbid_other_clocks_and_randomness()
    _replace_sockets()
    _replace_threads()
    file_seams.install()
    server_seams.install()
    _replace_addresses()


def _replace_clocks_and_randomness() -> None:
    time.monotonic = lambda: kernel.now
    time.monotonic_ns = lambda: int(kernel.now * 1e9)
    time.time = lambda: UNIX_TIME_S + kernel.now
    time.time_ns = lambda: UNIX_TIME_S * 10**9 + int(kernel.now * 1e9)
    readings = itertools.count()
    time.perf_counter = lambda: kernel.now + next(readings) * STOPWATCH_STEP_S
    time.perf_counter_ns = lambda: int(time.perf_counter() * 1e9)
    os.urandom = random._urandom = kernel.random.randbytes  # also for `uuid` and `secrets`
    for name, function in vars(random).items():
        if isinstance(getattr(function, "__self__", None), random.Random) and name in random.__all__:
            setattr(random, name, getattr(kernel.random, name))


def _forbid_other_clocks_and_randomness() -> None:
    """Fail a history that uses anything else that would keep it from replaying."""

    def forbidden(function: Callable[..., Any], unless: Callable[..., bool] = lambda *_: False) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            if kernel.current is not None and not unless(*arguments):
                kernel.fail(f"{function.__name__} is not simulated\n{''.join(traceback.format_stack(limit=6))}")
            return function(*arguments, **options)

        return call

    for name in ("clock_gettime", "process_time", "thread_time"):
        for variant in (name, f"{name}_ns"):
            setattr(time, variant, forbidden(getattr(time, variant)))
    for name in ("gmtime", "localtime"):
        setattr(time, name, forbidden(getattr(time, name), unless=lambda seconds=None: seconds is not None))
    time.sleep, os.times, uuid.uuid1 = forbidden(time.sleep), forbidden(os.times), forbidden(uuid.uuid1)
    threading.Thread.start = forbidden(threading.Thread.start)
    random.Random.seed = forbidden(random.Random.seed, unless=lambda _self, seed=None, *_: seed is not None)
    clocks = {name: staticmethod(forbidden(getattr(datetime.datetime, name))) for name in ("now", "today", "utcnow")}
    datetime.datetime = type("datetime", (datetime.datetime,), clocks)


def _replace_sockets() -> None:
    from coordination.faults import sockets

    sockets.TcpSocket, sockets.network, sockets.accept = Socket, network, Socket.accept

    from kazoo.protocol.connection import ConnectionHandler

    from brokerdemo.broker.serving import listener

    async def open_tcp_stream(host: str, port: int) -> sockets.TcpStream:
        return sockets.TcpStream(await network.connect(host, port))

    async def bind(_host: str, port: int) -> list[Socket]:
        return [Socket().listen_on(port)]

    trio.open_tcp_stream, listener.bind = open_tcp_stream, bind
    ConnectionHandler._expand_client_hosts = lambda self: [(host, host, port) for host, port in self.client.hosts]


def _replace_threads() -> None:
    from coordination.client import kazoo_handler, kazoo_sockets
    from coordination.faults import disk

    disk.get_ident = threads.get_ident
    trio.to_thread.run_sync = threads.run_in_thread
    kazoo_handler.threading = SimpleNamespace(Event=threads.Event, Thread=threads.Thread)
    kazoo_handler.KazooHandler.event_object = threads.Event
    kazoo_handler.select = SimpleNamespace(poll=threads.Poll, POLLIN=select.POLLIN, POLLOUT=select.POLLOUT)
    kazoo_sockets.select = kazoo_handler.select
    kazoo_sockets.socket = SimpleNamespace(**{**vars(socket), "socketpair": lambda: (Pipe(),) * 2})


def _replace_addresses() -> None:
    """Hash objects by serial number instead of by memory address, which decides the order of a set.

    A class that already has instances, such as `Api`, keeps its hash, because they may be keys of a dictionary.
    """
    import coordination.client.client  # noqa: F401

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
