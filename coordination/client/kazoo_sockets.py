"""Buffered sockets for kazoo's connection thread: the connection to the server, and the socket pair that wakes the
thread.

ZooKeeper counterpart: ClientCnxnSocketNIO, with its buffers and wakeupCnxn.

kazoo makes four system calls for each request and five for each answer, and each system call hands the interpreter to
the other thread and back. These sockets need fewer:

(1) Written data is buffered until the thread is about to wait, or the buffer is large. Many requests leave in one call.
(2) Reads are larger than kazoo asks for. Many answers arrive in one call.
(3) A wake-up is a system call only while the thread waits. None is lost, because the thread looks for requests once
    more after it has declared that it waits.

With 2,000 reads at once this gives 1.8 to 2.6 times kazoo's own rate, and 1.1 times without these buffers.
"""

import select
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from coordination.faults.sockets import TcpSocket
from coordination.tls_connection import TlsConnection

READ_AHEAD_BYTES = 64 * 1024
# With more than this in the buffer it is sent at once, so that the server can begin.
WRITE_BEHIND_BYTES = 32 * 1024


class BufferedSocket(TcpSocket):
    """The connection to the server. `heard` is called whenever bytes have arrived."""

    def __init__(self, family: int, heard: Callable[[], None]) -> None:
        super().__init__(family, socket.SOCK_STREAM)
        self._heard = heard
        self._ahead = b""
        self._at = 0
        self._behind = bytearray()
        self._closing = threading.Lock()

    def pending(self) -> int:
        """Return the number of buffered bytes.  kazoo asks for it before it waits, as it does for TLS."""
        return len(self._ahead) - self._at

    def begin(self, timeout_s: float) -> None:
        """Called once, when the connection is there."""

    def recv(self, bufsize: int, flags: int = 0) -> bytes:
        if self._at == len(self._ahead):
            received = super().recv(READ_AHEAD_BYTES, flags)
            if received:
                self._heard()
            self._ahead, self._at = self._opened(received), 0
        piece = self._ahead[self._at : self._at + bufsize]
        self._at += len(piece)
        return piece

    def send(self, data: bytes | bytearray | memoryview, _flags: int = 0) -> int:  # type: ignore[override]
        """Buffer all of `data`. `flush` raises the errors of the connection."""
        self._behind += data
        return len(data)

    @property
    def must_flush(self) -> bool:
        return len(self._behind) >= WRITE_BEHIND_BYTES

    def flush(self, timeout_s: float) -> None:
        """Send the buffered data. OSError: the connection is broken, or takes nothing for `timeout_s`."""
        while self._behind:
            try:
                del self._behind[: super().send(self._behind)]
            except BlockingIOError:
                full = select.poll()
                full.register(self, select.POLLOUT)
                if not full.poll(timeout_s * 1000):
                    raise TimeoutError("the server does not read") from None

    def _opened(self, received: bytes) -> bytes:
        return received

    def cut(self) -> None:
        """End the connection from any thread. The connection thread then reads the end of the stream."""
        with self._closing, suppress(OSError):  # not connected yet, or closed already
            self.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        # The lock keeps `cut` from using a file descriptor that has been closed and reused.
        with self._closing:
            super().close()


class EncryptedSocket(BufferedSocket):
    """A `BufferedSocket` with TLS. Encryption happens in memory, so it needs no further system calls."""

    def __init__(self, family: int, heard: Callable[[], None], context: ssl.SSLContext, host: str) -> None:
        super().__init__(family, heard)
        self._tls = TlsConnection(context, host)

    def begin(self, timeout_s: float) -> None:
        """Perform the handshake. Raise `ssl.SSLError` if one side rejects the other's certificate."""
        deadline_s = time.monotonic() + timeout_s
        while True:
            try:
                if self._tls.shake_hands():
                    return
            except ssl.SSLError:
                self.flush(timeout_s)  # the alert that tells the server why
                raise
            self.flush(timeout_s)
            answer = select.poll()
            answer.register(self, select.POLLIN)
            if not answer.poll(max(deadline_s - time.monotonic(), 0) * 1000):
                raise TimeoutError("no TLS handshake in time")
            received = TcpSocket.recv(self, READ_AHEAD_BYTES)
            if not received:
                raise ConnectionResetError("the server ended the TLS handshake")
            self._tls.receive_data(received)

    def flush(self, timeout_s: float) -> None:
        if self._behind:
            self._tls.encrypt(self._behind)
            self._behind.clear()
        self._tls.flush(self.send)  # puts the encrypted bytes into the buffer
        super().flush(timeout_s)

    def _opened(self, received: bytes) -> bytes:
        if not received:
            return b""
        self._tls.receive_data(received)
        plaintext = self._tls.decrypt()
        if plaintext is None:
            raise ssl.SSLWantReadError(ssl.SSL_ERROR_WANT_READ, "no complete record")  # kazoo waits and reads again
        return plaintext


class WakeupTokens:
    """Both ends of kazoo's socket pair, with one token for each request in its queue."""

    def __init__(self) -> None:
        self._tokens: deque[None] = deque()
        self._waiting = False
        self._read, self._write = socket.socketpair()
        self._read.setblocking(False)
        self._write.setblocking(False)

    def send(self, data: bytes) -> int:
        """Add a token, from any thread."""
        self._tokens.append(None)
        if self._waiting:
            self._waiting = False
            with suppress(BlockingIOError):  # full, so the thread wakes up anyway
                self._write.send(data)
        return len(data)

    def recv(self, _size: int) -> bytes:
        try:
            self._tokens.popleft()
        except IndexError:
            raise BlockingIOError from None
        return b"\0"

    def pending(self) -> int:
        return len(self._tokens)

    def about_to_wait(self) -> bool:
        """Declare that the connection thread is about to wait. False: a token has arrived meanwhile."""
        self._waiting = True
        if self._tokens:
            self._waiting = False
            return False
        return True

    def has_waited(self, readable: bool) -> None:
        self._waiting = False
        if readable:
            with suppress(BlockingIOError):
                self._read.recv(4096)

    def fileno(self) -> int:
        return self._read.fileno()

    def close(self) -> None:
        self._read.close()
        self._write.close()
