"""The sans-IO client side of a Kafka connection: encodes requests, and decodes their responses in order."""

import struct
from collections import deque
from typing import Any

from brokerdemo.kafka.api import Api
from brokerdemo.kafka.errors import ProtocolError
from brokerdemo.kafka.frames import (
    FRAME_BYTES_MAX,
    REQUEST_HEADER,
    RESPONSE_HEADERS,
    TRUSTED_BYTES,
    Chunk,
    FrameBuffer,
    framed,
    skip_tagged_fields,
)


class ClientConnection:
    """Frames requests with correlation ids, and reads each response with the schema of its request."""

    def __init__(
        self, client_id: str, frame_bytes_max: int = FRAME_BYTES_MAX, trusted_bytes: int = TRUSTED_BYTES
    ) -> None:
        self._client_id = client_id.encode()
        self._frames = FrameBuffer(frame_bytes_max, trusted_bytes)
        self._last_correlation_id = 0
        self._awaited: deque[tuple[int, Api[Any, Any], int]] = deque()

    def request[RequestT](
        self, api: Api[RequestT, Any], body: RequestT, version: int | None = None, *, answered: bool = True
    ) -> bytes:
        """Encode a request as a frame, by default in the API's `sent_version`.

        Pass `answered=False` for a Produce request with acks=0, which gets no response.
        """
        version = api.sent_version if version is None else version
        self._last_correlation_id = (self._last_correlation_id + 1) & 0x7FFFFFFF
        if answered:
            self._awaited.append((self._last_correlation_id, api, version))
        header = (
            REQUEST_HEADER.pack(api.key, version, self._last_correlation_id, len(self._client_id)) + self._client_id
        )
        if api.flexible(version):
            header += b"\0"  # no tagged fields
        chunks: list[Chunk] = []
        slices = api.write_request(version, body, chunks)
        (frame,) = framed(header, chunks, slices)
        assert isinstance(frame, bytes)
        return frame

    def space(self) -> memoryview:
        """Return the buffer to receive the next bytes into."""
        return self._frames.space()

    def received(self, count: int) -> list[Any]:
        """Return the responses completed by `count` more bytes in `space()`, in request order."""
        return [self._response(frame) for frame in self._frames.received(count)]

    def receive(self, data: bytes | bytearray) -> list[Any]:
        """Return the responses completed by `data`, in request order."""
        return [self._response(frame) for frame in self._frames.receive(data)]

    def _response(self, frame: memoryview) -> Any:
        if not self._awaited:
            raise ProtocolError("the server sent a response without a request")
        awaited, api, version = self._awaited.popleft()
        try:
            (correlation_id,) = RESPONSE_HEADERS[0].unpack_from(frame)
            if correlation_id != awaited:
                raise ProtocolError(f"the server answered request {correlation_id}, and request {awaited} was next")
            position = RESPONSE_HEADERS[0].size
            if api.response_header_version(version) == 1:
                position = skip_tagged_fields(frame, position)
        except IndexError, struct.error:
            raise ProtocolError(f"a frame of {len(frame)} bytes is too short for a response header") from None
        return api.read_response(version, frame, position)
