"""One side of a TLS connection, in memory. The coordination server, its client and the brokers all use it.

`ssl.SSLSocket` would write to the file descriptor itself. Here the caller moves the encrypted bytes, so that it can
batch system calls, and so that an injected network fault can hold the bytes back (`coordination.faults`).
"""

import ssl
from collections.abc import Callable

READ_BYTES = 64 * 1024


class TlsConnection:
    """Encrypts and decrypts one stream. Methods raise `ssl.SSLError` if the peer violates TLS or is not trusted."""

    __slots__ = ("_incoming", "_outgoing", "_unsent", "ssl_object")

    def __init__(self, context: ssl.SSLContext, server_host: str | None = None) -> None:
        """Create the client side of a connection to `server_host`, or the server side if that is None."""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.ssl_object = context.wrap_bio(
            self._incoming, self._outgoing, server_side=server_host is None, server_hostname=server_host
        )
        self._unsent = b""

    def receive_data(self, data: bytes) -> None:
        """Take encrypted bytes from the peer. Empty `data` marks the end of the stream."""
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()

    def shake_hands(self) -> bool:
        """Continue the handshake. Return True if it is complete, and False if it needs more input.

        Call `flush` afterwards, also after an error: the alert tells the peer what went wrong.
        """
        try:
            self.ssl_object.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    def decrypt(self) -> bytes | None:
        """Return all plaintext received so far: None if no record is complete, and b"" once the peer has closed."""
        plaintext: list[bytes] = []
        try:
            while piece := self.ssl_object.read(READ_BYTES):
                plaintext.append(piece)
        except ssl.SSLWantReadError:
            return b"".join(plaintext) or None
        except ssl.SSLZeroReturnError:
            pass
        return b"".join(plaintext)

    def encrypt(self, data: bytes | bytearray | memoryview) -> int:
        """Queue `data` for `flush`, and return its length."""
        return self.ssl_object.write(data)

    @property
    def has_unsent(self) -> bool:
        """True if encrypted bytes are waiting for `flush`."""
        return bool(self._unsent) or self._outgoing.pending > 0

    def flush(self, send: Callable[[bytes], int]) -> None:
        """Pass the encrypted bytes to `send`, a socket's method. If it raises, the rest is kept for the next call."""
        self._unsent += self._outgoing.read()
        while self._unsent:
            self._unsent = self._unsent[send(self._unsent) :]
