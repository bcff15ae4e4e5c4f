"""Buffered sockets for kazoo's connection thread: the server connection, and the socket pair that wakes the thread.

ZooKeeper counterpart: ClientCnxnSocketNIO, with its buffers and wakeupCnxn.

kazoo makes four system calls per request and five per reply, and each one passes the GIL to the other thread and back.
These sockets need fewer:

* Writes are buffered until the thread is about to block or the buffer is large, so one call sends many requests.
* Reads fetch more than kazoo asks for, so one call receives many replies.
* Waking the thread takes a system call only while it is blocked. No wake-up is lost, because the thread checks for
  requests once more after announcing that it will block.
* While the thread is blocked and no request is in flight, a caller sends its request itself, without waking it.

With 2,000 concurrent reads, the client reaches 1.8 to 2.6 times kazoo's own rate; without these buffers, 1.1 times.
"""

import errno
import select
import socket
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from coordination.faults.sockets import TcpSocket
from coordination.tls_connection import TlsConnection

LENGTH_BYTES = 4  # at the start of each frame
READ_AHEAD_BYTES = 64 * 1024
# Flush once this much is buffered, so that the server can start working.
WRITE_BEHIND_BYTES = 32 * 1024
# The poll event for a connection that the server has closed. Only Linux needs to be asked for it.
CLOSED_BY_SERVER: int = getattr(select, "POLLRDHUP", 0)


class BufferedSocket(TcpSocket):
    """A TCP socket to the server with read and write buffers. It calls `heard` whenever bytes arrive."""

    def __init__(self, family: int, heard: Callable[[], None]) -> None:
        super().__init__(family, socket.SOCK_STREAM)
        self._heard = heard
        self._read_buffer = b""
        self._at = 0
        self._write_buffer = bytearray()
        self._closing = threading.Lock()
        self.was_polled = False
        """True from a poll that has found this socket readable until the next read."""

    def pending(self) -> int:
        """Return the number of unread bytes in the buffer. kazoo checks this before it blocks, as for an SSL socket."""
        return len(self._read_buffer) - self._at

    def begin(self, timeout_s: float) -> None:
        """Prepare a newly connected socket for use. Subclasses perform their handshake here."""

    def recv(self, bufsize: int, flags: int = 0) -> bytes:
        if self._at == len(self._read_buffer):
            self.was_polled = False
            received = super().recv(READ_AHEAD_BYTES, flags)
            if received:
                self._heard()
            self._read_buffer, self._at = self._decrypt(received), 0
        piece = self._read_buffer[self._at : self._at + bufsize]
        self._at += len(piece)
        return piece

    def take_frames(self, prefix: bytes) -> list[bytes]:
        """Remove and return the next frames in the read buffer, as long as they are whole and start with `prefix`."""
        frames, buffer = [], self._read_buffer
        while buffer.startswith(prefix, start := self._at + LENGTH_BYTES):
            end = start + int.from_bytes(buffer[self._at : start])
            if end > len(buffer):
                break
            frames.append(buffer[start:end])
            self._at = end
        return frames

    def send(self, data: bytes | bytearray | memoryview, _flags: int = 0) -> int:  # type: ignore[override]
        """Append `data` to the write buffer. Connection errors are raised later, by `flush`."""
        self._write_buffer += data
        return len(data)

    @property
    def must_flush(self) -> bool:
        return len(self._write_buffer) >= WRITE_BEHIND_BYTES

    def try_flush(self) -> bool:
        """Send the buffered data without blocking. Return False if some is left for `flush`, which reports errors."""
        with suppress(OSError):
            del self._write_buffer[: super().send(self._write_buffer)]
        return not self._write_buffer

    def flush(self, timeout_s: float) -> None:
        """Send the buffered data. Raise OSError if the connection is broken or accepts no data for `timeout_s`."""
        while self._write_buffer:
            try:
                del self._write_buffer[: super().send(self._write_buffer)]
            except BlockingIOError:
                full = select.poll()
                full.register(self, select.POLLOUT | CLOSED_BY_SERVER)
                if not (ready := full.poll(timeout_s * 1000)):
                    raise TimeoutError("the server does not read") from None
                if ready[0][1] & CLOSED_BY_SERVER:  # as Apache ZooKeeper does in the middle of an oversized request
                    raise BrokenPipeError(errno.EPIPE, "the server has closed the connection") from None

    def _decrypt(self, received: bytes) -> bytes:
        return received

    def cut(self) -> None:
        """Shut down the connection, from any thread. The connection thread then reads EOF."""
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

    def try_flush(self) -> bool:
        return False  # the buffer cannot hold both plain and encrypted bytes

    def flush(self, timeout_s: float) -> None:
        if self._write_buffer:
            self._tls.encrypt(self._write_buffer)
            self._write_buffer.clear()
        self._tls.flush(self.send)  # puts the encrypted bytes into the buffer
        super().flush(timeout_s)

    def _decrypt(self, received: bytes) -> bytes:
        if not received:
            return b""
        self._tls.receive_data(received)
        plaintext = self._tls.decrypt()
        if plaintext is None:
            raise ssl.SSLWantReadError(ssl.SSL_ERROR_WANT_READ, "no complete record")  # kazoo waits and reads again
        return plaintext


class WakeupSocket:
    """Replaces both ends of kazoo's wake-up socket pair. It counts as readable while `has_requests()` is true.

    kazoo writes one byte per request and reads one per request sent, but leaves the bytes behind when it empties its
    queue after a lost connection. This class keeps no such count, so it cannot disagree with the queue.

    `send_at_once` tries to send the queued request in the calling thread. The connection thread is then blocked, and
    cannot continue before it has returned.
    """

    def __init__(self, has_requests: Callable[[], bool], send_at_once: Callable[[], bool]) -> None:
        self.pending = has_requests
        self._send_at_once = send_at_once
        self._waiting = False
        self._lock = threading.Lock()
        self._read, self._write = socket.socketpair()
        self._read.setblocking(False)
        self._write.setblocking(False)

    def send(self, data: bytes) -> int:
        """Have the queued request sent, also if the connection thread is blocked. Safe to call from any thread."""
        with self._lock:
            must_wake = self._waiting and not self._send_at_once()
            if must_wake:
                self._waiting = False
        if must_wake:
            with suppress(BlockingIOError):  # full, so the thread wakes up anyway
                self._write.send(data)
        return len(data)

    def recv(self, _size: int) -> bytes:
        return b"\0"

    def about_to_wait(self) -> bool:
        """Announce that the connection thread is about to block. Return False if a request is already waiting."""
        with self._lock:
            self._waiting = not self.pending()
            return self._waiting

    def has_waited(self, readable: bool) -> None:
        with self._lock:
            self._waiting = False
        if readable:
            with suppress(BlockingIOError):
                self._read.recv(4096)

    def fileno(self) -> int:
        return self._read.fileno()

    def close(self) -> None:
        self._read.close()
        self._write.close()
