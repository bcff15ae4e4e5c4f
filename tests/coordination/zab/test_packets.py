"""The quorum and election wire formats, checked against bytes from Apache ZooKeeper 3.9.5, and configuration
parsing.
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coordination.errors import RemoteProtocolError
from coordination.zab import packets
from coordination.zab.leader_election import (
    Notification,
    NotificationReader,
    Opening,
    ServerState,
    decode_notification,
    decode_opening,
)
from coordination.zab.membership import parse_configuration
from coordination.zab.packets import SIGNATURE, ForwardedRequest, Packet, PacketReader, encode
from tests.example_counts import at_most

PACKETS = {
    "FOLLOWERINFO": (
        Packet(packets.FOLLOWERINFO, 0, packets.encode_learner_info(1)),
        "0000000b 0000000000000000 00000014 0000000000000001 00010000 0000000000000000 ffffffff",
    ),
    "LEADERINFO": (
        Packet(packets.LEADERINFO, 1 << 32, bytes.fromhex("00010000")),
        "00000011 0000000100000000 00000004 00010000 ffffffff",
    ),
    "ACKEPOCH": (
        Packet(packets.ACKEPOCH, 0x10000000C, bytes.fromhex("00000001")),
        "00000012 000000010000000c 00000004 00000001 ffffffff",
    ),
    "DIFF": (Packet(packets.DIFF, 0x10000000C), "0000000d 000000010000000c ffffffff ffffffff"),
    "UPTODATE": (Packet(packets.UPTODATE, -1), "0000000c ffffffffffffffff ffffffff ffffffff"),
    "REQUEST createSession": (
        Packet(packets.REQUEST, -1, ForwardedRequest(0x0100000B33350000, 0, -10, bytes.fromhex("0000ea60")).encode()),
        "00000001 ffffffffffffffff 00000014 0100000b33350000 00000000 fffffff6 0000ea60 ffffffff",
    ),
    "PROPOSAL with a digest": (
        Packet(
            packets.PROPOSAL,
            0x100000001,
            bytes.fromhex("0100000b33350000 00000000 0000000100000001 000001a2829b8cef fffffff6")
            + bytes.fromhex("0000ea60 00000002 0000000051c6d660"),
        ),
        (
            "00000002 0000000100000001 00000030 0100000b33350000 00000000 0000000100000001 000001a2829b8cef fffffff6"
            " 0000ea60 00000002 0000000051c6d660 ffffffff"
        ),
    ),
    "REQUEST sync": (
        Packet(
            packets.REQUEST,
            -1,
            ForwardedRequest(0x0100000B33350001, 2, 9, bytes.fromhex("00000002 2f78")).encode(),
            (("ip", "127.0.0.1"),),
        ),
        (
            "00000001 ffffffffffffffff 00000016 0100000b33350001 00000002 00000009 00000002 2f78"
            " 00000001 00000002 6970 00000009 3132372e302e302e31"
        ),
    ),
    "PING": (Packet(packets.PING, 0x10000000A), "00000005 000000010000000a ffffffff ffffffff"),
    "PING answered": (
        Packet(packets.PING, 0x10000000A, packets.encode_sessions([(0x0100000B33350001, 60000)])),
        "00000005 000000010000000a 0000000c 0100000b33350001 0000ea60 ffffffff",
    ),
    "PING answered by nobody's clients": (
        Packet(packets.PING, 0x10000000A, packets.encode_sessions([])),
        "00000005 000000010000000a 00000000 ffffffff",
    ),
    "REVALIDATE": (
        Packet(packets.REVALIDATE, -1, packets.encode_sessions([(0x0400001B2ACF0001, 10000)])),
        "00000006 ffffffffffffffff 0000000c 0400001b2acf0001 00002710 ffffffff",
    ),
    "REVALIDATE answered": (
        Packet(packets.REVALIDATE, -1, packets.encode_validity(0x0400001B2ACF0001, valid=True)),
        "00000006 ffffffffffffffff 00000009 0400001b2acf0001 01 ffffffff",
    ),
    "COMMITANDACTIVATE": (
        Packet(packets.COMMITANDACTIVATE, 0x100000005, (4).to_bytes(8, "big")),
        "00000009 0000000100000005 00000008 0000000000000004 ffffffff",
    ),
}


@pytest.mark.parametrize("name", PACKETS)
def test_a_packet_has_the_bytes_of_a_real_member(name: str) -> None:
    packet, text = PACKETS[name]
    assert encode(*packet).hex() == text.replace(" ", "")
    assert PacketReader().receive_data(bytes.fromhex(text)) == [packet]


def snapshot(znodes: int) -> bytes:
    sessions = bytes.fromhex("00000001 0100000b33350001 0000ea60")
    acls = bytes.fromhex("00000001 0000000000000001 00000001 0000001f") + b"\0\0\0\5world\0\0\0\6anyone"
    nodes = b"".join([b"\0\0\0\2/a" + b"\xff\xff\xff\xff" + bytes(68)] * znodes)
    return sessions + acls + nodes + b"\0\0\0\1/"


@settings(max_examples=at_most(50))
@given(st.data())
def test_packets_are_decoded_however_the_stream_is_split(data: st.DataObject) -> None:
    wanted = [packet for packet, _ in PACKETS.values()]
    stream = b"".join([encode(*packet) for packet in wanted])
    body = snapshot(data.draw(st.integers(0, 3)))
    stream = encode(packets.SNAP, 7) + body + SIGNATURE + stream
    wanted.insert(0, Packet(packets.SNAP, 7, body))
    cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=40)))
    reader = PacketReader()
    found: list[Packet] = []
    for begin, end in zip([0, *cuts], [*cuts, len(stream)], strict=True):
        found += reader.receive_data(stream[begin:end])
    assert found == wanted


def test_a_batch_is_a_packet_for_each_txn() -> None:
    encoded = packets.encode_proposals(packets.PROPOSAL, 5, [b"a", b"bc"])
    assert PacketReader().receive_data(encoded) == [
        Packet(packets.PROPOSAL, 5, b"a"),
        Packet(packets.PROPOSAL, 6, b"bc"),
    ]
    encoded = packets.encode_each(packets.ACK, [5, 6])
    assert PacketReader().receive_data(encoded) == [Packet(packets.ACK, 5), Packet(packets.ACK, 6)]


@pytest.mark.parametrize(
    "data",
    [
        encode(packets.PROPOSAL, 1, b"")[:12] + b"\x7f\xff\xff\xff" + bytes(4),
        encode(packets.PROPOSAL, 1, b"")[:12] + b"\xff\xff\xff\xfe" + bytes(4),
        encode(packets.SNAP, 1) + bytes(8) + b"\0\0\0\1/" + bytes(14),
        encode(packets.SNAP, 1) + b"\xff\xff\xff\xf0" + bytes(4),
    ],
    ids=["too long", "a negative length", "no signature", "a negative count"],
)
def test_malformed_packets_are_rejected(data: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        PacketReader().receive_data(data)


def test_the_opening_message_has_the_bytes_of_a_real_member() -> None:
    data = bytes.fromhex("ffffffffffff0000 0000000000000003 0000000f 3132372e302e302e313a3239323539")
    assert Opening(3, "127.0.0.1:29259").encode() == data
    assert decode_opening(data + b"more") == (Opening(3, "127.0.0.1:29259"), len(data))
    assert [decode_opening(data[:length]) for length in range(len(data))] == [None] * len(data)
    with pytest.raises(RemoteProtocolError, match="unknown version"):
        decode_opening(b"GET / HTTP/1.1\r\n\r\n......")


def test_a_notification_has_the_bytes_of_a_real_member() -> None:
    config = "server.1=127.0.0.1:2888:3888:participant\nversion=0"
    notification = Notification(ServerState.LOOKING, 2, 0x10000000C, 2, 1, config)
    head = "00000000 0000000000000002 000000010000000c 0000000000000002 0000000000000001 00000002"
    body = bytes.fromhex(head) + len(config).to_bytes(4, "big") + config.encode()
    assert notification.encode() == len(body).to_bytes(4, "big") + body
    reader = NotificationReader()
    encoded = notification.encode() * 2
    assert [each for byte in encoded for each in reader.receive_data(bytes([byte]))] == [notification] * 2
    with pytest.raises(RemoteProtocolError, match=r"before 3\.5"):
        decode_notification(body[:36])


def test_a_configuration_round_trips_through_its_text() -> None:
    text = (
        "server.1=h1:2888:3888:participant;0.0.0.0:2181\nserver.2=[::1]:2888:3888:participant\n"
        "server.5=h5:2888:3888:observer\ngroup.1=1:2\nweight.1=1\nweight.2=0\nversion=100000000"
    )
    configuration = parse_configuration(text)
    assert str(configuration) == text
    assert configuration.version == 1 << 32
    assert configuration.voters == {1, 2}
    assert configuration.observers == {5}
    for wrong in ("server.1=h", "color=red", "server.x=h:1:2", "version=xyz", "server.1=h:1:2:leader"):
        with pytest.raises(RemoteProtocolError, match="cannot be read"):
            parse_configuration(wrong)


def members(count: int, rest: str = "") -> str:
    return "\n".join(f"server.{id_}=h:{id_}:1{id_}" for id_ in range(1, count + 1)) + "\n" + rest


@pytest.mark.parametrize(
    ("text", "quorums", "too_few"),
    [
        (members(1), [{1}], [set()]),
        (members(3), [{1, 2}, {2, 3}], [{1}, {1, 7}]),
        (members(4), [{1, 2, 3}], [{1, 2}]),
        (members(3, "server.4=h:4:14:observer"), [{1, 2}], [{1, 4}]),
        (members(9, "group.1=1:2:3\ngroup.2=4:5:6\ngroup.3=7:8:9"), [{1, 2, 4, 5}], [{1, 2, 3, 4, 7}]),
        (members(3, "group.1=1:2:3\nweight.1=3"), [{1}], [{2, 3}]),
        (members(3, "group.1=1:2\ngroup.2=3\nweight.3=0"), [{1, 2}], [{1, 3}]),
    ],
)
def test_majority_and_hierarchical_quorums(text: str, quorums: list[set[int]], too_few: list[set[int]]) -> None:
    configuration = parse_configuration(text)
    assert [configuration.has_quorum(ids) for ids in quorums] == [True] * len(quorums)
    assert [configuration.has_quorum(ids) for ids in too_few] == [False] * len(too_few)
