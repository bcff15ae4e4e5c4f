"""Sessions and containers: creation, resumption, expiry and restarts."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coordination.processors import container_manager
from coordination.processors.context import Settings
from coordination.processors.session_tracker import (
    EXPIRED_MAX,
    EXPIRY_BUCKET_MS,
    Session,
    SessionTracker,
    first_session_id,
    password_of,
)
from coordination.wire import opcodes, requests
from coordination.wire.records import OPEN_ACL, ConnectResponse
from coordination.wire.replies import WatcherEvent
from tests.example_counts import at_most

from .conftest import Machine, create, xids


def test_a_session_expires_at_the_end_of_its_bucket() -> None:
    table = SessionTracker(1)
    session = table.track(1, 1000, 0)
    assert table.expire(999) == []
    due = table.next_deadline()
    assert due is not None
    assert 1000 <= due < 1000 + EXPIRY_BUCKET_MS
    assert table.expire(due) == [session]
    assert session.closing


def test_a_touched_session_does_not_expire() -> None:
    table = SessionTracker(1)
    session = table.track(1, 1000, 0)
    session.touched_ms = 990
    assert table.expire(1500) == []
    assert table.expire(1989) == []
    assert table.expire(2000) == [session]


def test_no_deadline_comes_due_while_sessions_ping() -> None:
    """Every deadline that comes due wakes an idle server."""
    table = SessionTracker(1)
    sessions = [table.track(i, 1500, 100 * i) for i in range(5)]
    for now_ms in range(500, 20_000, 100):
        due = table.next_deadline()
        assert due is not None
        assert due > now_ms
        sessions[now_ms // 100 % 5].touched_ms = now_ms
    for session in sessions:  # each still expires on time once its pings stop
        due = session.touched_ms + 1500
        assert table.next_deadline() == due
        assert table.expire(due) == [session]


def test_a_closed_session_leaves_no_deadline() -> None:
    table = SessionTracker(1)
    table.track(1, 1000, 0)
    table.forget(1)
    assert table.next_deadline() is None


def test_the_deadline_moves_past_many_touched_sessions_in_several_steps() -> None:
    table = SessionTracker(1)
    for i in range(EXPIRED_MAX + 1):
        table.track(i, 1000, 0).touched_ms = 500
    assert [table.next_deadline(), table.next_deadline()] == [1000, 1500]


def test_a_shorter_timeout_takes_effect_at_once() -> None:
    table = SessionTracker(1)
    session = table.track(1, 40_000, 0)
    assert table.track(1, 100, 500) is session
    assert table.expire(620) == [session]


def test_a_closing_or_forgotten_session_does_not_expire() -> None:
    table = SessionTracker(1)
    table.track(1, 100, 0).closing = True
    table.track(2, 100, 0)
    table.forget(2)
    assert table.expire(10_000) == []
    assert table.next_deadline() is None


def test_a_session_that_was_resumed_often_is_in_one_bucket() -> None:
    table = SessionTracker(1)
    for now_ms in range(0, 40 * EXPIRED_MAX, 20):
        ann, bob = table.track(1, 60_000, now_ms), table.track(2, 60_000, now_ms)
    assert table.expire(now_ms + 40_000) == []
    ann.touched_ms = bob.touched_ms = now_ms = now_ms + 50_000
    while (due := table.next_deadline()) is not None and due < now_ms + 60_000:
        assert table.expire(due) == []
    assert table.expire(now_ms + 60_020) == [ann, bob]
    assert table.next_deadline() is None


def test_sessions_with_a_high_cost_expire_in_several_steps() -> None:
    table = SessionTracker(1)
    sessions = [table.track(i, 1000, 0) for i in range(1, 6)]
    behind = {1: 0, 2: EXPIRED_MAX, 3: 10 * EXPIRED_MAX, 4: 1, 5: 1}
    looks = []
    while table.next_deadline() is not None:
        looks.append(table.expire(1000, lambda session: behind[session.id]))
    assert looks == [sessions[:2], sessions[2:3], sessions[3:]]


def test_many_sessions_expire_in_several_steps() -> None:
    """Expiry is split into steps so that other clients can be served in between."""
    table = SessionTracker(1)
    sessions = [table.track(i, 1000, 0) for i in range(1, EXPIRED_MAX * 2 + 11)]
    sessions[3].touched_ms = 500
    looks = []
    while (due := table.next_deadline()) is not None and due <= 1100:
        looks.append(table.expire(1100))
    assert [len(look) for look in looks] == [EXPIRED_MAX - 1, EXPIRED_MAX, 10]
    assert [each for look in looks for each in look] == sessions[:3] + sessions[4:]
    assert table.expire(1500) == [sessions[3]]
    assert table.next_deadline() is None


def test_after_a_restart_every_session_has_its_full_timeout() -> None:
    table = SessionTracker(1)
    session = table.track(1, 1000, 0)
    table.touch_all(5000)
    assert table.expire(5990) == []
    assert table.expire(6000) == [session]


def test_session_ids_are_unique() -> None:
    table = SessionTracker(first_session_id(1_700_000_000_000))
    first = table.new_id()
    table.track(first + 10, 1000, 0)  # an id found in the log
    assert table.new_id() == first + 11
    assert 0 < first < 1 << 56
    assert first_session_id(1_700_000_000_001) > first_session_id(1_700_000_000_000)


def test_passwords_are_zookeepers() -> None:
    """The expected password is the one that Apache ZooKeeper 3.9.5 derives from this session id."""
    assert password_of(0x1000026A63600CA).hex() == "f47edb9cf79666a0d719e5971479fccf"


@settings(max_examples=at_most(50))
@given(
    st.lists(st.tuples(st.integers(1, 400), st.integers(0, 3), st.booleans()), max_size=40),
    st.lists(st.integers(50, 500), min_size=4, max_size=4),
)
def test_against_a_table_without_buckets(moves: list[tuple[int, int, bool]], timeouts: list[int]) -> None:
    """Compared with exact deadlines, no session expires early, and none expires more than one bucket late."""
    table = SessionTracker(1)
    sessions: dict[int, Session] = {i: table.track(i, timeout, 0) for i, timeout in enumerate(timeouts)}
    now = 0
    for step, who, touch in moves:
        now += step
        for session in table.expire(now):
            assert now >= session.touched_ms + session.timeout_ms
            del sessions[session.id]
        for session in sessions.values():
            assert now < session.touched_ms + session.timeout_ms + EXPIRY_BUCKET_MS
        if touch and who in sessions:
            sessions[who].touched_ms = now


# --- sessions


def test_expiry_deletes_ephemerals_and_closes_the_connection(machine: Machine) -> None:
    client, other = machine.client(timeout_ms=1000), machine.client(timeout_ms=10_000)
    client.call(create("/e", opcodes.EPHEMERAL))
    other.call(requests.Exists(1, "/e", True))
    machine.tick(990)
    assert "/e" in machine.pipeline.tree.nodes
    machine.tick(30)
    client.send(requests.GetData(9, "/e", False))  # closing, not yet closed
    assert client.answers()[0].header.err == -112
    machine.persist()
    assert client.connection.closing
    assert other.received() == [WatcherEvent(opcodes.EVENT_DELETED, 3, "/e")]
    assert "session_expired" in machine.log_events
    late = machine.client(session_id=client.session_id, password=password_of(client.session_id))
    assert late.welcome == ConnectResponse(0, 0, 0, bytes(16), False)


def test_sessions_with_many_ephemerals_expire_in_several_steps(machine: Machine) -> None:
    for number in range(3):
        client = machine.client(timeout_ms=1000)
        for n in range(2 * EXPIRED_MAX):
            client.send(create(f"/{number}-{n}", opcodes.EPHEMERAL))
        machine.persist()
    machine.advance(1020)
    left = []
    while machine.pipeline.sessions:
        machine.tick(0)
        machine.persist()
        left.append(len(machine.pipeline.sessions))
    assert left == [2, 1, 0]


def test_the_connection_throttle_spreads_out_a_connection_storm() -> None:
    """The bucket holds two tokens (connection_throttle_tokens), and gains one every 100 ms."""
    machine = Machine(Settings(connect_tokens=2, connect_fill_ms=100, connect_fill_count=1))
    came = []
    for ms in (0, 0, 0, 99, 1, 0, 1000, 0, 0):
        machine.advance(ms)
        came.append(not machine.client().connection.closing)
    assert came == [True, True, False, False, True, False, True, True, False]
    counters = machine.pipeline.counters
    assert (counters.connect_requests, counters.connections_throttled) == (5, 4)
    assert (counters.token_deficit.min, counters.token_deficit.max) == (1, 2)
    assert machine.log_events.count("connection_refused") == 4


def test_pings_keep_a_session_alive(machine: Machine) -> None:
    client = machine.client(timeout_ms=1000)
    for _ in range(10):
        machine.tick(500)
        client.send(requests.Ping(-2))
    assert client.session_id in machine.pipeline.sessions.by_id


def test_eof_does_not_end_a_session(machine: Machine) -> None:
    client = machine.client()
    client.call(create("/e", opcodes.EPHEMERAL))
    machine.pipeline.closed(client.connection)
    assert "/e" in machine.pipeline.tree.nodes
    again = machine.client(session_id=client.session_id, password=password_of(client.session_id))
    assert again.session_id == client.session_id


def test_the_old_connection_of_a_resumed_session_skips_no_reply(machine: Machine) -> None:
    """A client takes a gap in the xids for a protocol error, and gives up."""
    client = machine.client()
    client.send(create("/a", xid=1), requests.Exists(2, "/a", False), create("/b", xid=3))
    machine.client(session_id=client.session_id, password=password_of(client.session_id))
    assert xids(client.received()) == [1]


def test_a_resumed_session_has_the_new_timeout_and_one_connection(machine: Machine) -> None:
    client = machine.client(timeout_ms=40_000)
    again = machine.client(session_id=client.session_id, password=password_of(client.session_id), timeout_ms=200)
    assert again.welcome is not None
    assert again.welcome.timeout_ms == 200
    assert client.connection.closing
    machine.tick(220)
    machine.persist()
    assert len(machine.pipeline.sessions) == 0


def test_a_wrong_password_is_rejected_and_ends_the_old_connection(machine: Machine) -> None:
    client = machine.client()
    thief = machine.client(session_id=client.session_id, password=b"x" * 16)
    assert thief.welcome == ConnectResponse(0, 0, 0, bytes(16), False)
    assert thief.connection.closing
    assert client.connection.closing
    assert client.session_id in machine.pipeline.sessions.by_id


def test_a_client_that_has_seen_a_later_zxid_is_disconnected(machine: Machine) -> None:
    client = machine.client(zxid=1 << 40)
    assert client.welcome is None
    assert client.connection.closing


def test_timeouts_are_adjusted_to_the_limits(machine: Machine) -> None:
    for asked, granted in ((1, 100), (777, 777), (10**7, 40_000)):
        client = machine.client(timeout_ms=asked)
        assert client.welcome is not None
        assert client.welcome.timeout_ms == granted


def test_another_connection_can_resume_and_close_a_session(machine: Machine) -> None:
    broker, watcher = machine.client(), machine.client()
    broker.call(create("/w", opcodes.EPHEMERAL))
    watcher.call(requests.Exists(1, "/w", True))
    undertaker = machine.client(session_id=broker.session_id, password=password_of(broker.session_id))
    header, _ = undertaker.call(requests.CloseSession(1))
    assert header.err == 0
    assert undertaker.connection.closing
    assert watcher.received() == [WatcherEvent(opcodes.EVENT_DELETED, 3, "/w")]


def test_an_ephemeral_in_flight_is_deleted_with_its_session(machine: Machine) -> None:
    client = machine.client()
    client.send(create("/e", opcodes.EPHEMERAL), requests.CloseSession(2), create("/late", xid=3))
    machine.persist()
    assert xids(client.answers()) == [1, 2]
    assert set(machine.pipeline.tree.nodes) == {"/", "/zookeeper", "/zookeeper/quota", "/zookeeper/config"}


# --- restart


def test_a_restart_keeps_znodes_sessions_and_zxids(machine: Machine) -> None:
    client = machine.client(timeout_ms=5000)
    client.call(create("/a"))
    client.call(create("/e", opcodes.EPHEMERAL))
    gone = machine.client()
    gone.call(requests.CloseSession(1))
    successor = machine.restart()
    assert {"/a", "/e"} <= set(successor.pipeline.tree.nodes)
    assert list(successor.pipeline.sessions.by_id) == [client.session_id]
    successor.tick(4900)
    again = successor.client(session_id=client.session_id, password=password_of(client.session_id), timeout_ms=5000)
    assert again.session_id == client.session_id
    header, _ = again.call(create("/b"))
    assert header.zxid == len(successor.log)
    assert successor.client().session_id not in (client.session_id, gone.session_id)


def test_txns_that_were_not_logged_are_gone_after_a_restart(machine: Machine) -> None:
    client = machine.client()
    client.send(create("/a", xid=1), create("/b", xid=2))
    machine.take()
    assert client.received() == []
    machine.log.pop()  # the crash came in the middle of the batch
    successor = machine.restart()
    assert "/a" in successor.pipeline.tree.nodes
    assert "/b" not in successor.pipeline.tree.nodes
    again = successor.client(session_id=client.session_id, password=password_of(client.session_id))
    header, _ = again.call(create("/b"))
    assert (header.err, header.zxid) == (0, len(successor.log))


# --- containers


def test_a_container_is_deleted_after_its_last_child(machine: Machine) -> None:
    client = machine.client(timeout_ms=40_000)
    for path in ("/c", "/fresh"):
        client.call(requests.Create(1, opcodes.CREATE_CONTAINER, path, b"", OPEN_ACL, opcodes.CONTAINER))
    client.call(create("/c/x"))
    client.call(requests.Delete(3, "/c/x", -1))
    due = machine.pipeline.next_deadline()
    assert due is not None
    for _ in range(100):
        client.send(requests.Ping(-2))
        machine.tick(1000)
    machine.persist()
    assert "/c" not in machine.pipeline.tree.nodes
    assert "/fresh" in machine.pipeline.tree.nodes


def test_never_used_containers_are_deleted_at_a_limited_rate() -> None:
    settings = Settings(container_never_used_ms=1000, containers_per_minute=120, container_check_ms=5000)
    machine = Machine(settings)
    client = machine.client(timeout_ms=40_000)
    for number in range(5):
        client.call(requests.Create(1, opcodes.CREATE_CONTAINER, f"/c{number}", b"", OPEN_ACL, opcodes.CONTAINER))
    machine.pipeline.next_deadline()
    left = []
    for waited_ms in (999, 4001, 999, 1, 1000):
        machine.tick(waited_ms)
        machine.persist()
        machine.pipeline.next_deadline()
        left.append(len(machine.pipeline.tree.containers))
    assert left == [5, 3, 3, 1, 0]


def test_a_search_through_many_ttl_znodes_takes_many_short_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(container_manager, "SEARCHED_MAX", 4)
    machine = Machine(Settings(extended_types=True, container_check_ms=1000))
    client = machine.client(timeout_ms=40_000)
    for number, ttl_ms in enumerate([500, 100_000, 500, 100_000, 100_000, 500]):
        client.call(requests.CreateTtl(1, f"/t{number}", b"", OPEN_ACL, opcodes.PERSISTENT_WITH_TTL, ttl_ms))
    left = []
    for waited_ms in (0, 1000, container_manager.SEARCH_PAUSE_MS, 999, 1):
        machine.tick(waited_ms)
        machine.persist()
        left.append(list(machine.pipeline.tree.ttls))
        machine.pipeline.next_deadline()
    some, rest = ["/t1", "/t3", "/t4", "/t5"], ["/t1", "/t3", "/t4"]
    assert left == [[f"/t{number}" for number in range(6)], some, rest, rest, rest]
    assert machine.pipeline.next_deadline() == machine.now_ms + 1000
