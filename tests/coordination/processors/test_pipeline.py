"""The pipeline: order of replies and watch events, visibility of writes, limits, latencies and rejected requests."""

import pytest

from coordination.processors import final, prep
from coordination.processors.reads import CACHED_CHILDREN_MIN
from coordination.wire import opcodes, requests
from coordination.wire.jute import put_strings
from coordination.wire.records import OPEN_ACL, Acl, ConnectRequest, decode_connect_response
from coordination.wire.replies import ReplyHeader, WatcherEvent, frame
from coordination.wire.requests import encode
from tests.coordination.tree.invariants import check_invariants

from .conftest import Machine, create, xids

# --- durability and order


def test_a_write_is_invisible_before_its_commit(machine: Machine) -> None:
    writer, reader = machine.client(), machine.client()
    writer.send(create("/a", xid=1))
    assert writer.received() == []
    reader.send(requests.Exists(1, "/a", True))
    assert reader.answers()[0].header.err == -101
    machine.persist()
    assert xids(writer.received()) == [1]
    assert reader.received() == [WatcherEvent(opcodes.EVENT_CREATED, 3, "/a")]


def test_a_read_waits_for_an_earlier_write_of_the_same_client(machine: Machine) -> None:
    client = machine.client()
    client.send(
        create("/a", xid=1),
        requests.GetData(2, "/a", False),
        requests.SetData(3, "/a", b"new", -1),
        requests.GetData(4, "/a", False),
        requests.Ping(-2),
    )
    assert client.received() == []
    machine.persist()
    answers = client.answers()
    assert xids(answers) == [1, 2, 3, 4, -2]
    assert b"new" not in answers[1].body
    assert b"new" in answers[3].body


def test_txns_can_be_committed_in_several_steps(machine: Machine) -> None:
    client = machine.client()
    first = machine.pipeline.last_proposed_zxid
    client.send(
        create("/a", xid=1), requests.Exists(2, "/a", False), create("/b", xid=3), requests.Exists(4, "/b", False)
    )
    machine.take()
    machine.pipeline.committed(first + 1)
    assert xids(client.received()) == [1, 2]
    machine.pipeline.committed(first + 2)
    assert xids(client.received()) == [3, 4]


def test_a_watch_event_precedes_the_reply_to_the_write(machine: Machine) -> None:
    client = machine.client()
    client.call(create("/a"))
    client.call(requests.GetData(2, "/a", True))
    client.send(requests.SetData(3, "/a", b"w", -1), requests.GetData(4, "/a", False))
    machine.persist()
    assert xids(client.received()) == ["/a", 3, 4]


def test_a_watch_event_precedes_the_new_data(machine: Machine) -> None:
    writer, reader = machine.client(), machine.client()
    writer.call(create("/a"))
    reader.call(requests.GetData(1, "/a", True))
    writer.send(requests.SetData(3, "/a", b"w", -1))
    machine.persist()
    reader.send(requests.GetData(2, "/a", False))
    assert xids(reader.received()) == ["/a", 2]


def test_a_failed_write_takes_a_zxid_and_is_logged(machine: Machine) -> None:
    client = machine.client()
    before = machine.pipeline.last_proposed_zxid
    header, _ = client.call(create("/no/parent"))
    assert (header.err, header.zxid) == (-101, before + 1)
    header, _ = client.call(requests.GetData(2, "/none", False))
    assert (header.err, header.zxid) == (-101, before + 1)
    assert len(machine.log) == machine.pipeline.last_proposed_zxid


def test_a_deletion_notifies_data_and_child_watchers_once(machine: Machine) -> None:
    client, other = machine.client(), machine.client()
    client.call(create("/a"))
    other.call(requests.GetData(1, "/a", True))
    other.call(requests.GetChildren(2, "/a", True))
    other.call(requests.GetChildren(3, "/", True))
    client.call(requests.Delete(2, "/a", -1))
    assert other.received() == [
        WatcherEvent(opcodes.EVENT_DELETED, 3, "/a"),
        WatcherEvent(opcodes.EVENT_CHILDREN_CHANGED, 3, "/"),
    ]


def test_missed_events_precede_the_reply_to_set_watches(machine: Machine) -> None:
    client = machine.client()
    since = client.call(create("/changed", xid=1))[0].zxid
    client.call(create("/same", xid=2))
    client.call(requests.SetData(3, "/changed", b"w", -1))
    client.call(create("/new", xid=4))
    client.send(
        requests.SetWatches(-8, 101, since + 1, ["/changed", "/same", "/gone"], ["/new", "/never"], ["/same"], [], [])
    )
    assert xids(client.received()) == ["/changed", "/gone", "/new", -8]
    client.send(requests.SetData(5, "/same", b"w", -1), create("/never", xid=6))
    machine.persist()
    assert xids(client.received()) == ["/same", 5, "/never", 6]


def test_a_multi_is_atomic(machine: Machine) -> None:
    client = machine.client()
    client.send(
        requests.Multi(1, [create("/a"), create("/a/b"), requests.CheckVersion(0, "/a", 7)]),
        create("/a", xid=2),
        requests.Multi(3, [requests.SetData(0, "/a", b"x", 0), requests.Delete(0, "/a", -1)]),
    )
    machine.persist()
    answers = client.answers()
    assert answers[0].body.hex() == (
        "ffffffff00"
        + "00000000" * 2
        + "ffffffff00"
        + "00000000" * 2
        + "ffffffff00"
        + "ffffff99" * 2
        + "ffffffff01ffffffff"
    )
    assert [each.header.err for each in answers] == [0, 0, 0]
    assert "/a" not in machine.pipeline.tree.nodes
    check_invariants(machine.pipeline.tree)


def test_sequence_numbers_are_never_reused(machine: Machine) -> None:
    client = machine.client()
    names = []
    for xid in range(4):
        _, body = client.call(create("/q-", opcodes.PERSISTENT_SEQUENTIAL, xid))
        names.append(body[4:].decode())
        client.call(requests.Delete(100 + xid, names[-1], -1))
    assert names == [f"/q-{n:010d}" for n in range(4)]


def test_a_long_list_of_children_is_encoded_once_until_it_changes(machine: Machine) -> None:
    client = machine.client()
    names = [f"c{number}" for number in range(CACHED_CHILDREN_MIN + 1)]
    client.send(create("/a"), *(create(f"/a/{name}") for name in names))
    machine.persist()
    client.answers()

    def listed() -> bytes:
        client.send(requests.GetChildren(1, "/a", False))
        _, names = client.connection.out
        client.connection.out.clear()
        return names

    first = listed()
    assert first == put_strings(names)
    assert listed() is first
    client.call(requests.Delete(2, "/a/c0", -1))
    assert listed() == put_strings(names[1:])
    client.call(create("/a/c0"))
    assert listed() == put_strings([*names[1:], "c0"])


def test_requests_are_deferred_while_the_output_is_full(machine: Machine) -> None:
    """A reply can be a thousand times larger than its request, so the output must be bounded."""
    client = machine.client()
    client.call(requests.Create(1, opcodes.CREATE, "/big", bytes(400_000), OPEN_ACL, 0))
    client.send(
        *(requests.GetData(xid, "/big", False) for xid in range(8)),
        requests.SetData(8, "/big", b"small", -1),
        *(requests.GetData(xid, "/big", False) for xid in range(9, 12)),
    )
    machine.persist()
    rounds = []
    while got := [each.header.xid for each in client.answers()]:
        rounds.append(got)
        machine.pipeline.resume(client.connection)
        machine.persist()
    assert rounds == [[0, 1, 2], [3, 4, 5], [6, 7, 8, 9, 10, 11]]
    assert not client.connection.waiting
    assert not client.connection.stalled


@pytest.mark.parametrize("kind", ["getData", "multiRead"])
def test_reply_size_estimates_include_writes_in_flight(machine: Machine, kind: str) -> None:
    client = machine.client()
    client.call(create("/a"))
    client.send(
        requests.SetData(0, "/a", bytes(400_000), -1),
        *(
            requests.GetData(xid, "/a", False)
            if kind == "getData"
            else requests.MultiRead(xid, [requests.GetData(0, "/a", False)])
            for xid in range(1, 7)
        ),
    )
    machine.persist()
    rounds = []
    while got := [each.header.xid for each in client.answers()]:
        rounds.append(got)
        machine.pipeline.resume(client.connection)
    assert rounds == [[0, 1, 2, 3], [4, 5, 6]]


def test_unexpectedly_large_replies_behind_a_write_end_the_connection(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(final, "WAITING_REPLIES_BYTES_MAX", 1000)
    client = machine.client()
    client.call(requests.Create(1, opcodes.CREATE, "/a", bytes(600), OPEN_ACL, 0))
    client.send(
        requests.SetData(1, "/", b"", -1),
        *(requests.GetData(xid, "/a", False) for xid in range(2, 6)),
        create("/behind", xid=6),
    )
    machine.persist()
    assert xids(client.answers()) == [1, 2, 3]
    assert client.connection.closing
    assert "answers_too_large" in machine.log_events
    assert "/behind" in machine.pipeline.tree.nodes


@pytest.mark.parametrize("behind_a_write", [False, True])
def test_a_multi_read_with_too_large_a_reply_ends_the_connection(machine: Machine, behind_a_write: bool) -> None:
    """Clients of ZooKeeper split the batch after a lost connection, but take an error code as final."""
    client = machine.client()
    client.call(requests.Create(1, opcodes.CREATE, "/a", bytes(1_000_000), OPEN_ACL, 0))
    client.send(
        requests.SetData(1, "/", b"", -1) if behind_a_write else requests.Exists(1, "/", False),
        requests.MultiRead(2, [requests.GetData(0, "/a", False)] * 17),
        requests.Exists(3, "/", False),
    )
    machine.persist()
    assert xids(client.answers()) == [1]
    assert client.connection.closing
    assert "answers_too_large" in machine.log_events
    assert client.session_id in machine.pipeline.sessions.by_id


# --- latencies


def test_reads_are_counted_and_slow_ones_are_timed(machine: Machine) -> None:
    client, counters = machine.client(), machine.pipeline.counters
    counters.reset()
    client.send(*[requests.GetData(each, "/", False) for each in (1, 2, 3)])
    assert (counters.reads, counters.read_latency_ms().count, counters.read_latency_ms().max) == (3, 3, 0)
    machine.pipeline.record_read_latency(7, 3, [client.connection])
    latency_ms = counters.read_latency_ms()
    assert (latency_ms.count, latency_ms.min, latency_ms.max, latency_ms.total) == (3, 7, 7, 21)
    assert (client.connection.last_latency_ms, client.connection.latency_total_ms) == (7, 21)


def test_a_read_behind_a_write_has_the_latency_of_the_write(machine: Machine) -> None:
    client, counters = machine.client(), machine.pipeline.counters
    counters.reset()
    client.send(create("/a"), requests.GetData(2, "/a", False))
    machine.advance(9)
    machine.persist()
    assert [each.header.err for each in client.answers()] == [0, 0]
    latency_ms = counters.read_latency_ms()
    assert (latency_ms.count, latency_ms.max, counters.update_latency_ms.max) == (1, 9, 9)


def test_acls_are_enforced_and_events_filtered(machine: Machine) -> None:
    owner, stranger = machine.client(), machine.client()
    assert owner.call(requests.Auth(-4, "digest", b"bob:pw"))[0].err == 0
    secret = (Acl(31, "auth", ""),)
    assert owner.call(create("/s", acl=secret))[0].err == 0
    assert stranger.call(requests.GetData(1, "/s", False)).header.err == -102
    assert stranger.call(requests.SetData(2, "/s", b"x", -1))[0].err == -102
    assert stranger.call(create("/s/x"))[0].err == -102
    assert stranger.call(requests.GetAcl(4, "/s"))[0].err == -102
    assert stranger.call(requests.AddWatch(5, "/", opcodes.MODE_PERSISTENT_RECURSIVE)).header.err == 0
    owner.call(requests.SetData(3, "/s", b"y", -1))
    owner.call(create("/open"))
    assert xids(stranger.received()) == ["/open"]


def test_the_acl_entries_of_a_multi_are_limited(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prep, "ACL_ENTRIES_PER_REQUEST_MAX", 10)
    client = machine.client()
    for number in range(3):
        client.call(requests.Auth(-4, "digest", b"user%d:pw" % number))
    parts = [requests.Create(0, opcodes.CREATE, f"/m{number}", b"", (Acl(31, "auth", ""),), 0) for number in range(4)]
    assert client.call(requests.Multi(1, parts[:3])).header.err == 0
    refused = client.call(requests.Multi(2, [requests.Delete(0, f"/m{n}", -1) for n in range(3)] + parts))
    assert (-114).to_bytes(4, "big", signed=True) in refused.body
    assert set(machine.pipeline.tree.nodes) >= {"/m0", "/m1", "/m2"}
    assert client.call(create("/after", acl=(Acl(31, "auth", ""),))).header.err == 0


@pytest.mark.parametrize("opcode", [opcodes.DELETE_CONTAINER, opcodes.CREATE_SESSION, opcodes.ERROR, 999])
def test_internal_and_unknown_operations_are_rejected_in_order(machine: Machine, opcode: int) -> None:
    client = machine.client()
    client.send(create("/a", xid=1))
    raw = frame((5).to_bytes(4, "big") + opcode.to_bytes(4, "big", signed=True))
    machine.pipeline.receive(client.connection, raw)
    machine.persist()
    answers = client.answers()
    assert [(each.header.xid, each.header.err) for each in answers] == [(1, 0), (5, -6)]
    assert answers[1].header.zxid == -1
    assert client.connection.closing


def test_writes_behind_an_unknown_operation_take_effect_without_a_reply(machine: Machine) -> None:
    client = machine.client()
    unknown = frame((2).to_bytes(4, "big") + (999).to_bytes(4, "big"))
    behind = encode(requests.SetData(3, "/a", b"new", -1)) + encode(requests.GetData(4, "/a", False))
    machine.pipeline.receive(client.connection, encode(create("/a", xid=1)) + unknown + behind)
    machine.persist()
    assert xids(client.answers()) == [1, 2]
    assert machine.pipeline.tree.nodes["/a"].data == b"new"


def test_unknown_watcher_types_and_modes_are_marshalling_errors(machine: Machine) -> None:
    client = machine.client()
    client.send(requests.CheckWatches(1, "/", 0), requests.RemoveWatches(2, "/", 6), requests.AddWatch(3, "/", 2))
    assert [each.header.err for each in client.answers()] == [-5, -5, -5]


def test_an_undecodable_record_gets_an_error_reply(machine: Machine) -> None:
    client = machine.client()
    machine.pipeline.receive(client.connection, frame(bytes.fromhex("00000007000000047fffffff")))
    assert client.answers()[0].header == ReplyHeader(7, machine.pipeline.tree.last_zxid, -5)
    assert client.call(create("/a"))[0].err == 0


# --- invalid frames


NONSENSE = (-5).to_bytes(4, "big", signed=True)


def test_an_invalid_frame_ends_the_connection_after_the_connect_response(machine: Machine) -> None:
    connection = machine.pipeline.opened(1, "127.0.0.1")
    hello = ConnectRequest(0, 0, 1000, 0, bytes(16), False)
    machine.pipeline.receive(connection, frame(hello.encode()) + NONSENSE)
    machine.take()
    assert not connection.out
    assert not connection.closing  # otherwise the socket would close before the session is logged
    machine.pipeline.receive(connection, encode(requests.Exists(1, "/", False)))
    machine.persist()
    raw = b"".join(connection.out)
    welcome = decode_connect_response(raw, 4, len(raw))
    assert len(raw) == 4 + int.from_bytes(raw[:4])  # nothing follows the ConnectResponse
    assert list(machine.pipeline.sessions.by_id) == [welcome.session_id]
    assert connection.closing
    assert "protocol_violation" in machine.log_events
    assert [each.connection for each in machine.pipeline.sessions.by_id.values()] == [None]


def test_an_invalid_frame_ends_the_connection_after_the_reply_to_a_write(machine: Machine) -> None:
    client = machine.client()
    raw = b"".join(encode(each) for each in (requests.Exists(1, "/", False), create("/a", xid=2), requests.Ping(-2)))
    machine.pipeline.receive(client.connection, raw + NONSENSE)
    machine.take()
    assert not client.connection.closing
    machine.persist()
    assert client.connection.closing
    assert [answer.header.xid for answer in client.answers()] == [1, 2, -2]
    assert "protocol_violation" in machine.log_events
    assert "/a" in machine.pipeline.tree.nodes


def test_an_invalid_frame_ends_an_idle_connection_at_once(machine: Machine) -> None:
    client = machine.client()
    machine.pipeline.receive(client.connection, encode(requests.Exists(1, "/", False)) + NONSENSE)
    assert client.connection.closing
    assert [answer.header.xid for answer in client.answers()] == [1]


# --- malformed authentication requests


@pytest.mark.parametrize(("opcode", "body"), [(opcodes.AUTH, b""), (opcodes.SASL, b""), (opcodes.SASL, b"\xff" * 4)])
def test_an_undecodable_authentication_ends_the_connection_without_a_reply(
    machine: Machine, opcode: int, body: bytes
) -> None:
    client = machine.client()
    machine.pipeline.receive(client.connection, frame(b"\0\0\0\1" + opcode.to_bytes(4) + body))
    assert client.answers() == []
    assert client.connection.closing


@pytest.mark.parametrize("scheme", ["digest", ""])
def test_an_authentication_without_a_credential_fails(machine: Machine, scheme: str) -> None:
    client = machine.client()
    client.send(requests.Auth(-4, scheme, None))
    assert [each.header.err for each in client.answers()] == [-115]
    assert client.connection.closing
