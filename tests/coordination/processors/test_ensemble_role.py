"""How a leader handles forwarded requests, and how a learner gives its clients the guarantees of a standalone
server.
"""

import pytest

from coordination.errors import SessionMovedError, UnimplementedError
from coordination.processors.connection import REVALIDATING, PipelineOutput
from coordination.processors.context import Settings
from coordination.processors.forwarding import Forwarded
from coordination.processors.session_tracker import password_of
from coordination.tree.txn import CloseSessionTxn, ErrorTxn, decode_entry
from coordination.wire import opcodes, requests
from coordination.wire.jute import pack_int
from coordination.wire.records import ConnectRequest, put_fields
from coordination.wire.replies import frame
from coordination.wire.requests import encode

from .conftest import Client, Machine, create

SESSION, LEARNER, OTHER_LEARNER = 7, 1, 2


def machine_with_session() -> Machine:
    machine = Machine()
    machine.pipeline.ensemble.learner_requests.decide(LEARNER, SESSION, 0, opcodes.CREATE_SESSION, pack_int(4000), ())
    machine.persist()
    return machine


def test_a_lone_check_is_rejected() -> None:
    """A check outside a multi must not become a txn, because ZooKeeper members cannot read it (ZOOKEEPER-2623)."""
    machine = machine_with_session()
    machine.pipeline.ensemble.learner_requests.decide(LEARNER, SESSION, 1, opcodes.CHECK, b"\0\0\0\1/\0\0\0\0", ())
    machine.persist()
    header, body, _ = decode_entry(machine.log[-1])
    assert (header.client_id, header.cxid, body) == (SESSION, 1, ErrorTxn(UnimplementedError.code))


def test_a_late_request_via_the_previous_member_is_rejected() -> None:
    machine = machine_with_session()
    learner_requests = machine.pipeline.ensemble.learner_requests
    assert learner_requests.revalidate(OTHER_LEARNER, SESSION, 4000)
    learner_requests.decide(LEARNER, SESSION, 1, opcodes.CREATE, put_fields(create("/late")), ())
    machine.persist()
    assert decode_entry(machine.log[-1])[1] == ErrorTxn(SessionMovedError.code)


@pytest.mark.parametrize("moved_to", ["the leader", "another learner"])
def test_a_late_request_is_rejected_even_after_the_next_connection_has_ended(moved_to: str) -> None:
    """It would overwrite what the client has written over that connection."""
    machine = machine_with_session()
    ensemble = machine.pipeline.ensemble
    if moved_to == "the leader":
        machine.pipeline.closed(machine.client(session_id=SESSION, password=password_of(SESSION)).connection)
    else:
        assert ensemble.learner_requests.revalidate(OTHER_LEARNER, SESSION, 4000)
        ensemble.sessions.keep_learners([LEARNER])
    ensemble.learner_requests.decide(LEARNER, SESSION, 1, opcodes.CREATE, put_fields(create("/late")), ())
    machine.persist()
    assert decode_entry(machine.log[-1])[1] == ErrorTxn(SessionMovedError.code)


def test_a_close_session_txn_with_many_ephemerals_stays_small() -> None:
    """Apache ZooKeeper members fail on a txn larger than jute.maxbuffer (ZOOKEEPER-4306)."""
    machine = machine_with_session()
    learner_requests = machine.pipeline.ensemble.learner_requests
    for number in range(60):
        record = put_fields(create(f"/{number}{'x' * 10_000}", flags=opcodes.EPHEMERAL))
        learner_requests.decide(LEARNER, SESSION, number, opcodes.CREATE, record, ())
    learner_requests.decide(LEARNER, SESSION, 99, opcodes.CLOSE_SESSION, b"", ())
    machine.persist()
    assert decode_entry(machine.log[-1])[1] == CloseSessionTxn(None)
    assert machine.pipeline.tree.ephemerals == {}


def leader_and_learner() -> tuple[Machine, Machine]:
    """Return a leader and a learner that both have one session and the znode /a."""
    leader = machine_with_session()
    leader.client().call(create("/a"))
    machine = Machine()
    machine.pipeline.ensemble.stop_serving()
    machine.pipeline.ensemble.follow(0)
    machine.pipeline.ensemble.apply(leader.log)
    return leader, machine


def decide(leader: Machine, request: Forwarded) -> list[bytes]:
    """Have the leader process a forwarded request, and return the payloads of the resulting txns."""
    session_id, cxid, opcode, record, identities = request
    leader.pipeline.ensemble.learner_requests.decide(LEARNER, session_id, cxid, opcode, record, identities or ())
    leader.persist()
    return leader.log[-1:]


def connect(machine: Machine, *behind: requests.Request) -> Client:
    """Connect a client to the session, sending the requests `behind` in the same packet as its ConnectRequest."""
    client = Client(machine, machine.pipeline.opened(next(machine.keys), "127.0.0.1"))
    hello = frame(ConnectRequest(0, 0, 4000, SESSION, password_of(SESSION), False).encode())
    machine.pipeline.receive(client.connection, hello + b"".join(map(encode, behind)))
    return client


def confirm(machine: Machine, client: Client) -> PipelineOutput:
    machine.pipeline.ensemble.sessions.revalidated(SESSION, valid=True)
    client.connection.out.clear()  # the ConnectResponse
    machine.pipeline.resume(client.connection)
    return machine.pipeline.take()


def test_requests_wait_until_the_leader_has_confirmed_the_session() -> None:
    _, machine = leader_and_learner()
    client = connect(machine, requests.GetData(1, "/a", False), requests.CloseSession(2))
    client.send(requests.GetData(3, "/a", False))
    # there is no output to send, so the client port may call this at any time
    machine.pipeline.resume(client.connection)
    assert client.connection.phase is REVALIDATING
    assert client.connection.out == []
    confirm(machine, client)
    assert [each.header.xid for each in client.answers()] == [1]
    forwarded, _ = machine.pipeline.ensemble.forwarding.take()
    assert [each.opcode for each in forwarded] == [opcodes.CLOSE_SESSION]


def test_the_newest_connection_keeps_the_session() -> None:
    _, machine = leader_and_learner()
    first, second = connect(machine), connect(machine)
    confirm(machine, first)
    confirm(machine, second)
    assert (first.connection.closing, second.connection.closing) == (True, False)


def test_a_txn_for_a_request_via_the_previous_member_answers_no_local_request() -> None:
    """Many clients restart their xids at 1 after each reconnect."""
    leader, machine = leader_and_learner()
    client = connect(machine, requests.Sync(1, "/a"), requests.SetData(2, "/a", b"new", -1))
    confirm(machine, client)
    forwarded, _ = machine.pipeline.ensemble.forwarding.take()
    late = Forwarded(SESSION, 2, opcodes.CREATE, put_fields(create("/late")), ())
    machine.pipeline.ensemble.apply(decide(leader, late))
    machine.pipeline.ensemble.synced()
    machine.pipeline.ensemble.apply(decide(leader, forwarded[1]))
    assert [(each.header.xid, each.header.err) for each in client.answers()] == [(1, 0), (2, 0)]


def test_out_of_order_txns_disconnect_only_the_affected_client() -> None:
    leader, machine = leader_and_learner()
    client = connect(machine, requests.Sync(1, "/a"), requests.SetData(2, "/a", b"new", -1))
    confirm(machine, client)
    forwarded, _ = machine.pipeline.ensemble.forwarding.take()
    machine.pipeline.ensemble.apply(decide(leader, forwarded[1]))
    machine.pipeline.ensemble.synced()
    machine.pipeline.ensemble.synced()
    machine.pipeline.ensemble.sessions.revalidated(SESSION, valid=True)
    assert client.connection.closing
    assert machine.pipeline.tree.get("/a").data == b"new"


def test_a_learners_session_expires_only_after_the_learner_reports_it_idle() -> None:
    leader, _ = leader_and_learner()
    leader.tick(5000)
    assert SESSION in leader.pipeline.sessions.by_id, "the learner has said nothing: it may be paused"
    leader.pipeline.ensemble.sessions.reported(LEARNER, [(SESSION, 4000)])
    leader.tick(3900)
    leader.pipeline.ensemble.sessions.reported(LEARNER, [])
    leader.tick(90)
    assert not leader.pipeline.sessions.by_id[SESSION].closing
    leader.tick(60)
    leader.pipeline.ensemble.sessions.reported(LEARNER, [])
    leader.tick(60)
    leader.persist()
    assert SESSION not in leader.pipeline.sessions.by_id


def test_clients_of_a_lost_learner_have_time_to_move() -> None:
    leader, _ = leader_and_learner()
    leader.tick(3990)
    leader.pipeline.ensemble.sessions.keep_learners(())
    leader.tick(3990)
    assert not leader.pipeline.sessions.by_id[SESSION].closing
    leader.tick(60)
    leader.persist()
    assert SESSION not in leader.pipeline.sessions.by_id


@pytest.mark.parametrize("origin", ["leader", "forwarded", "learner"])
def test_a_session_whose_txn_never_commits_is_in_no_snapshot_and_ends_with_the_role(origin: str) -> None:
    leader, learner = leader_and_learner()
    machine = learner if origin == "learner" else leader
    pipeline, committed = machine.pipeline, set(machine.pipeline.sessions.by_id)
    if origin == "forwarded":
        pipeline.ensemble.learner_requests.decide(LEARNER, 99, 0, opcodes.CREATE_SESSION, pack_int(4000), ())
    else:
        pipeline.receive(pipeline.opened(99, "127.0.0.1"), frame(ConnectRequest(0, 0, 4000, 0, bytes(16)).encode()))
    assert set(pipeline.sessions.committed_timeouts()) == committed
    pipeline.ensemble.stop_serving()
    assert set(pipeline.sessions.by_id) == committed


# --- digests


def history_with_digests() -> tuple[Machine, Machine]:
    """Return a leader with six txns, and a member that has none and is not serving."""
    leader, member = (Machine(Settings(digest_enabled=True)) for _ in range(2))
    for each in (leader, member):
        each.pipeline.finish_recovery()
    client = leader.client()
    for name in "abcde":
        client.call(create(f"/{name}"))
    member.pipeline.ensemble.stop_serving()
    return leader, member


def test_commits_that_precede_uptodate_cause_no_digest_mismatch() -> None:
    leader, member = history_with_digests()
    for payload in leader.log[:3]:
        member.pipeline.replay(payload)
    member.pipeline.ensemble.apply(leader.log[3:4])
    member.pipeline.ensemble.follow(0)
    member.pipeline.ensemble.apply(leader.log[4:])
    assert member.pipeline.digest.mismatches == 0
    assert member.pipeline.zxid_digest() == leader.pipeline.zxid_digest()


def test_a_serving_learner_reports_a_tree_that_differs() -> None:
    leader, member = history_with_digests()
    member.pipeline.ensemble.follow(0)
    member.pipeline.ensemble.apply(leader.log[:2] + leader.log[3:])
    member.take()
    assert member.log_events == ["digest_mismatch"]


@pytest.mark.parametrize("read_only", [False, True])
def test_reloading_a_fuzzy_snapshot_to_synchronise_causes_no_digest_warning(read_only: bool) -> None:
    leader, member = history_with_digests()
    if read_only:
        member.pipeline.ensemble.serve_read_only()
    tree = leader.pipeline.tree
    member.pipeline.load({}, tree.acl_table(), tree.dump(), 2)
    member.pipeline.check_snapshot_digest(leader.pipeline.zxid_digest())
    member.pipeline.finish_recovery()
    for payload in leader.log[2:]:
        member.pipeline.replay(payload)
    member.take()
    assert (member.log_events, member.pipeline.digest.mismatches) == ([], 0)
