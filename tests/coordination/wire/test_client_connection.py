"""Tests for `ClientConnection`, against `ServerConnection` and with malformed replies."""

import pytest

from coordination.errors import RemoteProtocolError
from coordination.wire import opcodes, replies
from coordination.wire.client_connection import ClientConnection, Event, Reply
from coordination.wire.jute import put_string
from coordination.wire.records import ConnectRequest, ConnectResponse
from coordination.wire.replies import WatcherEvent, error_reply, event, frame, reply
from coordination.wire.requests import Auth, Exists, Ping, Request, Sync
from coordination.wire.server_connection import ServerConnection

HELLO = ConnectRequest(0, 0, 10_000, 0, bytes(16))
WELCOME = ConnectResponse(0, 4000, 7, b"p" * 16)


def connected() -> ClientConnection:
    connection = ClientConnection()
    connection.connect(HELLO)
    assert connection.receive_data(frame(WELCOME.encode())) == [WELCOME]
    return connection


def test_a_server_reads_what_a_client_writes() -> None:
    client, server = ClientConnection(), ServerConnection()
    exists, ping = Exists(0, "/a", True), Ping(opcodes.XID_PING)
    assert server.receive_data(client.connect(HELLO)) == [HELLO]
    assert server.receive_data(client.request(exists) + client.request(ping)) == [exists, ping]
    assert (exists.xid, ping.xid) == (1, -2)
    assert client.request(Sync(0, "/a"))[4:8] == b"\0\0\0\2"


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_events_do_not_depend_on_how_the_bytes_are_split(size: int) -> None:
    client = ClientConnection()
    client.connect(HELLO)
    exists, sync = Exists(0, "/a", True), Sync(0, "/a")
    client.request(exists)
    client.request(sync, "context")
    data = frame(WELCOME.encode()) + error_reply(1, 5, -101) + event(1, "/a", 6) + reply(2, 6, put_string("/a"))
    events: list[Event] = []
    for at in range(0, len(data), size):
        events += client.receive_data(data[at : at + size])
    assert events == [
        WELCOME,
        Reply(exists, 5, -101, b""),
        WatcherEvent(opcodes.EVENT_CREATED, 3, "/a", 6),
        Reply(sync, 6, 0, put_string("/a"), "context"),
    ]
    assert isinstance(events[-1], Reply)
    assert events[-1].decode(replies.path) == "/a"


def test_pings_and_auth_requests_are_answered_out_of_order() -> None:
    client = connected()
    requests: list[Request] = [Sync(0, "/"), Ping(opcodes.XID_PING), Auth(opcodes.XID_AUTH, "digest", b"u:p")]
    for each in requests:
        client.request(each, each)
    assert client.unanswered() == requests
    replies = client.receive_data(reply(opcodes.XID_AUTH, 0) + reply(opcodes.XID_PING, 0))
    assert [each.request for each in replies if isinstance(each, Reply)] == [requests[2], requests[1]]
    assert client.unanswered() == requests[:1]


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (reply(2, 0), "answered request 2, and request 1 is next"),
        (reply(opcodes.XID_PING, 0), "answered request -2, and no request is waiting"),
        (b"\xff\xff\xff\xfe", "a frame of -2 bytes"),
        (b"\0\0\0\4\0\0\0\1", "at least 16 bytes"),
    ],
)
def test_a_reply_that_breaks_the_protocol_is_rejected(data: bytes, reason: str) -> None:
    client = connected()
    client.request(Sync(0, "/"))
    with pytest.raises(RemoteProtocolError, match=reason):
        client.receive_data(data)


def test_another_protocol_is_recognised_from_the_first_reply() -> None:
    with pytest.raises(RemoteProtocolError, match="b'HTTP', which is not ZooKeeper's protocol"):
        ClientConnection().receive_data(b"HTTP/1.1 400 Bad Request\r\n\r\n")


def test_replies_may_exceed_the_connect_response_limit() -> None:
    client = ClientConnection()
    client.connect(HELLO)
    client.request(Sync(0, "/"))
    (_, answer) = client.receive_data(frame(WELCOME.encode()) + reply(1, 0, bytes(5000)))
    assert isinstance(answer, Reply)
    assert len(answer.body) == 5000
