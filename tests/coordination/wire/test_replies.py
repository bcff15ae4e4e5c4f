"""Tests for the reply encoders, compared with bytes captured from Apache ZooKeeper, and for the reply decoders."""

from collections.abc import Callable
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination import errors
from coordination.errors import RemoteProtocolError
from coordination.wire import opcodes, records, replies
from coordination.wire.jute import pack_int, put_buffer, put_string, put_strings, put_vector
from coordination.wire.records import (
    OPEN_ACL,
    ConnectResponse,
    Stat,
    decode_connect_response,
    put_acls,
)
from coordination.wire.replies import (
    MULTI_END,
    ReplyHeader,
    WatcherEvent,
    decode_event,
    decode_header,
    multi_error,
    multi_part,
)


def test_reply() -> None:
    raw = replies.reply(1, 7, bytes.fromhex("000000062f70726f6265"))
    assert raw.hex() == "0000001a00000001000000000000000700000000000000062f70726f6265"
    assert decode_header(raw, 4, len(raw)) == (ReplyHeader(1, 7, 0), 20)


def test_error_reply_has_no_body() -> None:
    assert replies.error_reply(2, 8, -110).hex() == "00000010000000020000000000000008ffffff92"


def test_event() -> None:
    raw = replies.event(3, "/probe", 11)
    assert raw[20:].hex() == "0000000300000003000000062f70726f6265"
    header, after = decode_header(raw, 4, len(raw))
    assert header == ReplyHeader(-1, 11, 0)
    assert decode_event(raw, after, len(raw)) == WatcherEvent(3, 3, "/probe")


def test_multi_parts() -> None:
    raw = replies.multi_part(13) + replies.MULTI_END
    assert raw.hex() == "0000000d0000000000ffffffff01ffffffff"
    assert (replies.multi_error(-103) + replies.MULTI_END).hex() == "ffffffff00ffffff99ffffff99ffffffff01ffffffff"


def test_connect_response_for_an_expired_session() -> None:
    raw = ConnectResponse(0, 0, 0, bytes(16), False).encode()
    assert raw.hex() == "00000000000000000000000000000000000000100000000000000000000000000000000000"
    assert decode_connect_response(raw, 0, len(raw)) == ConnectResponse(0, 0, 0, bytes(16), False)


def test_a_truncated_header_is_rejected() -> None:
    with pytest.raises(RemoteProtocolError):
        decode_header(bytes(15), 0, 15)


STAT = Stat(*range(1, 12))
STAT_BYTES = records.STAT.pack(*STAT)
BODIES: list[tuple[Callable[[bytes, int, int], object], bytes, object]] = [
    (replies.path, put_string("/a"), "/a"),
    (replies.path_and_stat, put_string("/a") + STAT_BYTES, ("/a", STAT)),
    (replies.stat, STAT_BYTES, STAT),
    (replies.data, put_buffer(b"x") + STAT_BYTES, (b"x", STAT)),
    (replies.data, put_buffer(None) + STAT_BYTES, (None, STAT)),
    (replies.acl, put_acls(OPEN_ACL) + STAT_BYTES, (OPEN_ACL, STAT)),
    (replies.children, put_strings(["a", "b"]), ["a", "b"]),
    (replies.children_and_stat, put_strings([]) + STAT_BYTES, ([], STAT)),
    (replies.number, pack_int(7), 7),
    (
        replies.identities,
        put_vector([("ip", "::1"), ("digest", "u")], lambda each: put_string(each[0]) + put_string(each[1])),
        [("ip", "::1"), ("digest", "u")],
    ),
    (
        replies.multi,
        multi_part(opcodes.CREATE, put_string("/a"))
        + multi_part(opcodes.CREATE2, put_string("/b") + STAT_BYTES)
        + multi_part(opcodes.SET_DATA, STAT_BYTES)
        + multi_part(opcodes.DELETE)
        + multi_part(opcodes.CHECK)
        + MULTI_END,
        ["/a", ("/b", STAT), STAT, None, None],
    ),
    (
        replies.multi_read,
        multi_part(opcodes.GET_DATA, put_buffer(b"") + STAT_BYTES)
        + multi_part(opcodes.GET_CHILDREN, put_strings(["a"]))
        + MULTI_END,
        [(b"", STAT), ["a"]],
    ),
]
DECODERS = sorted({each[0] for each in BODIES}, key=lambda decoder: decoder.__name__)


@pytest.mark.parametrize(("decoder", "body", "value"), BODIES)
def test_replies_round_trip_and_truncated_ones_are_rejected(
    decoder: Callable[[bytes, int, int], object], body: bytes, value: object
) -> None:
    padded = b"before" + body + b"behind"
    assert decoder(padded, 6, 6 + len(body)) == value
    for end in range(len(body)):
        with pytest.raises(RemoteProtocolError):
            decoder(body, 0, end)


@given(st.sampled_from(DECODERS), st.binary(max_size=200))
def test_arbitrary_bytes_decode_or_raise_a_protocol_error(
    decoder: Callable[[bytes, int, int], object], body: bytes
) -> None:
    with suppress(RemoteProtocolError):
        decoder(body, 0, len(body))


def test_a_rejected_multi() -> None:
    body = multi_error(0) + multi_error(-101) + multi_error(-2) + MULTI_END
    first, second, third = replies.multi(body, 0, len(body))
    assert first is None
    assert isinstance(second, errors.NoNodeError)
    assert isinstance(third, errors.RuntimeInconsistencyError)
