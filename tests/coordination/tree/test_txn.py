"""Txns: encoding and decoding, truncated payloads, and entries of a real ZooKeeper log."""

import pytest

from coordination.errors import RemoteProtocolError
from coordination.tree import txn
from coordination.tree.txn import (
    CheckVersionTxn,
    CloseSessionTxn,
    CreateContainerTxn,
    CreateSessionTxn,
    CreateTtlTxn,
    CreateTxn,
    DeleteTxn,
    ErrorTxn,
    MultiTxn,
    SetAclTxn,
    SetDataTxn,
    TxnBody,
    TxnHeader,
)
from coordination.wire import opcodes
from coordination.wire.records import OPEN_ACL, Acl

TABLE: list[tuple[int, TxnBody]] = [
    (opcodes.CREATE, CreateTxn("/a", b"v", OPEN_ACL, True, 3)),
    (opcodes.CREATE2, CreateTxn("/a", None, (Acl(1, "digest", "u:h"), Acl(31, "ip", "::1")), False, 3)),
    (opcodes.CREATE_CONTAINER, CreateContainerTxn("/a", b"", OPEN_ACL, 1)),
    (opcodes.CREATE_TTL, CreateTtlTxn("/a", b"v", OPEN_ACL, 1, 1000)),
    (opcodes.DELETE, DeleteTxn("/a")),
    (opcodes.DELETE_CONTAINER, DeleteTxn("/a")),
    (opcodes.SET_DATA, SetDataTxn("/ä", b"w" * 300, -9)),
    (opcodes.SET_DATA, SetDataTxn("/a", None, 9)),
    (opcodes.CHECK, CheckVersionTxn("/a", 9)),
    (opcodes.SET_ACL, SetAclTxn("/a", OPEN_ACL, 2)),
    (opcodes.CREATE_SESSION, CreateSessionTxn(10_000)),
    (opcodes.CLOSE_SESSION, CloseSessionTxn(["/a", "/b"])),
    (opcodes.ERROR, ErrorTxn(-101)),
    (opcodes.MULTI, MultiTxn([(opcodes.DELETE, DeleteTxn("/a")), (opcodes.ERROR, ErrorTxn(0))])),
]
IDS = [f"{type(body).__name__}-{type_}" for type_, body in TABLE]


@pytest.mark.parametrize(("type_", "body"), TABLE, ids=IDS)
def test_round_trip_with_and_without_a_digest(type_: int, body: TxnBody) -> None:
    header = TxnHeader(0x1234567890, 7, (3 << 32) | 5, 1_700_000_000_000, type_)
    payload = txn.encode(header, body)
    assert int.from_bytes(payload[12:20], "big") == header.zxid
    assert payload == txn.HEADER.pack(*header) + body.encode(), "the fast encoders give the same bytes"
    assert txn.decode_entry(payload) == (header, body, None)
    behind = (2).to_bytes(4, "big") + b"\xff" * 7 + b"\xfe"
    assert txn.decode_entry(payload + behind) == (header, body, (2, (1 << 64) - 2))


def test_a_digest_can_follow_a_close_session_without_a_body() -> None:
    """ZooKeeper writes such txns if zookeeper.closeSessionTxn.enabled=false."""
    payload = txn.HEADER.pack(1, 2, 3, 4, opcodes.CLOSE_SESSION) + (2).to_bytes(4, "big") + bytes(7) + b"\5"
    assert txn.decode_entry(payload)[1:] == (CloseSessionTxn(None), (2, 5))


@pytest.mark.parametrize(("type_", "body"), TABLE, ids=IDS)
def test_a_truncated_payload_is_rejected_or_an_older_format(type_: int, body: TxnBody) -> None:
    payload = txn.encode(TxnHeader(1, 2, 3, 4, type_), body)
    for cut in range(len(payload)):
        try:
            found = txn.decode_entry(payload[:cut])[1]
        except RemoteProtocolError:
            continue
        # Two older formats are shorter: create without parentCVersion, and closeSession without its paths.
        assert found == CloseSessionTxn(None) or (isinstance(found, CreateTxn) and found.parent_cversion == -1)


def test_unknown_types_and_nested_multis_are_rejected() -> None:
    with pytest.raises(RemoteProtocolError, match="unknown type 77"):
        txn.decode_entry(txn.HEADER.pack(1, 2, 3, 4, 77))
    inner = MultiTxn([(opcodes.MULTI, MultiTxn([]))])
    with pytest.raises(RemoteProtocolError, match="another multi"):
        txn.decode_entry(txn.encode(TxnHeader(1, 2, 3, 4, opcodes.MULTI), inner))
