"""The coordination server: its real request pipeline, in a small loop with a txn log in memory."""

import math
from collections.abc import Callable

from coordination.processors.connection import Connection
from coordination.processors.context import Settings
from coordination.processors.pipeline import Pipeline
from coordination.tree.data_tree import DataTree

from .system.kernel import Process, kernel
from .system.network import Socket, network

HOST, PORT = "coordination", 2181
ADDRESS = f"127.0.0.1:{PORT}"
SETTINGS = Settings(tick_time_ms=100, min_session_timeout_ms=100)
SYNC_S = 0.001


class CoordinationServer(Process):
    """One incarnation of the server. It recovers from `txn_log`, and calls `applied` after each txn."""

    def __init__(self, txn_log: list[bytes], applied: Callable[[DataTree], None]) -> None:
        super().__init__(HOST, HOST)
        self._txn_log = txn_log
        self._applied = applied
        self._clients: dict[int, tuple[Socket, Connection]] = {}
        self._durable_zxid = 0
        self._is_syncing = False
        self._pipeline = Pipeline(SETTINGS, int(kernel.now * 1000))
        self._set_clock()
        for txn in txn_log:
            self._pipeline.replay(txn)
            applied(self._pipeline.tree)
        self._pipeline.finish_recovery()
        network.hosts[PORT] = HOST
        self._listener = Socket(process=self).listen_on(PORT)
        self._listener.wake_reader = self.wake

    def step(self) -> float:
        pipeline = self._pipeline
        self._set_clock()
        self._receive()
        if (deadline_ms := pipeline.next_deadline()) is not None and deadline_ms <= pipeline.now_ms:
            pipeline.tick()
        while pipeline.tree.last_zxid < self._durable_zxid:
            pipeline.committed(pipeline.tree.last_zxid + 1)
            self._applied(pipeline.tree)
        while pipeline.is_ready:
            self._txn_log += pipeline.take_txns()
            for connection in pipeline.take().to_send:
                self._send(connection)
        if pipeline.outstanding and not self._is_syncing:
            self._is_syncing = True
            kernel.call_later(kernel.random.expovariate(1 / SYNC_S), self._synced, pipeline.last_proposed_zxid)
        deadline_ms = pipeline.next_deadline()
        return math.inf if deadline_ms is None else max(0.001, deadline_ms / 1000 - kernel.now)

    def _set_clock(self) -> None:
        self._pipeline.set_clock(int(kernel.now * 1000), int(kernel.now * 1000))

    def _synced(self, zxid: int) -> None:
        self._durable_zxid, self._is_syncing = zxid, False
        self.wake()

    def _receive(self) -> None:
        while self._listener.is_readable:
            socket, (host, key) = self._listener.accept()
            socket.wake_reader = self.wake
            self._clients[key] = socket, self._pipeline.opened(key, host)
        for socket, connection in list(self._clients.values()):
            while socket.is_readable and connection.key in self._clients:
                try:
                    data = socket.recv(1 << 20)
                except OSError:
                    data = b""
                if data:
                    self._pipeline.receive(connection, data)
                else:
                    self._disconnect(connection)

    def _send(self, connection: Connection) -> None:
        if connection.key not in self._clients:
            return
        socket, _ = self._clients[connection.key]
        try:
            if connection.out:
                socket.send(b"".join(connection.out))
        except OSError:
            connection.closing = True
        connection.out.clear()
        if connection.closing:
            self._disconnect(connection)
        elif connection.stalled:
            self._pipeline.resume(connection)

    def _disconnect(self, connection: Connection) -> None:
        socket, _ = self._clients.pop(connection.key)
        self._pipeline.closed(connection)
        socket.close()
