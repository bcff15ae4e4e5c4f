"""Which consumer a fetch belongs to, where a group starts, and which records it has passed."""

import pytest

from brokerdemo.testing.judge.reads import OffsetRanges
from tests.brokerdemo.testing.judge.clients import Clients
from tests.brokerdemo.testing.judge.examples import offsets

ORDERS = ("orders", 0)


@pytest.fixture
def clients():
    clients = Clients()
    clients.feed(*range(100, 110))
    return clients


def cursor(clients, group="billing"):
    return clients.history.reads.groups[group].cursors[ORDERS]


@pytest.mark.parametrize(
    ("added", "ranges", "missing"),
    [
        ([(2, 4), (0, 2)], [(0, 4)], [(4, 6)]),
        ([(2, 6), (1, 3)], [(1, 6)], []),
        ([(7, 9), (0, 1), (11, 12)], [(0, 1), (7, 9), (11, 12)], [(1, 6)]),
        ([(3, 6), (8, 9)], [(3, 6), (8, 9)], [(1, 3)]),
    ],
)
def test_ranges_that_touch_are_merged(added, ranges, missing):
    offset_ranges = OffsetRanges()
    for begin, end in added:
        offset_ranges.add(begin, end)
    assert list(offset_ranges) == ranges
    assert offset_ranges.missing(1, 6) == missing
    assert offset_ranges.common(1, 6) == 5 - sum(end - begin for begin, end in missing)


@pytest.mark.parametrize(("joins", "offset", "skipped"), [(True, 0, [0, 1]), (True, -1, []), (False, 0, [])])
def test_a_group_that_has_joined_must_start_at_its_committed_offset(clients, joins, offset, skipped):
    clients.step("join" if joins else "heartbeat")
    clients.ask("OffsetFetch", positions=[{"group": "billing", "topic": "orders", "partition": 0, "offset": offset}])
    clients.read(2, 10)
    assert offsets(clients.findings().gone) == skipped


@pytest.mark.parametrize(("fetches", "gone"), [(True, [2, 3, 4]), (False, [])])
def test_a_group_that_was_running_before_the_history_starts_at_its_first_fetch_or_commit(clients, fetches, gone):
    clients.expect()
    if fetches:
        clients.read(2, 10)
    clients.commit(5)
    assert offsets(clients.findings().gone) == gone
    assert cursor(clients).start == (2 if fetches else 5)


@pytest.mark.parametrize(("position", "commits"), [(2, [2]), (5, [2, 5]), (6, [2])])
def test_a_returned_offset_is_an_unlogged_commit_only_if_it_is_new_and_was_fetched(clients, position, commits):
    clients.join(offset=0)
    clients.read(0, 5)
    clients.commit(2)
    clients.commit(2)
    clients.join(offset=position)
    assert [commit.offset for commit in cursor(clients).commits] == commits


def test_a_rejected_commit_counts_only_for_its_other_partitions(clients):
    results = [
        {"topic": "orders", "partition": number, "offset": 5, "error": error} for number, error in [(0, 3), (1, 0)]
    ]
    clients.ask("OffsetCommit", group="billing", committed=results)
    assert [partition for partition, cursor in clients.history.routine.groups[0].cursors.items() if cursor.commits] == [
        ("orders", 1)
    ]


@pytest.mark.parametrize(("commits", "committed"), [(True, 5), (False, 0)])
def test_the_offsets_of_a_transaction_take_effect_only_if_it_commits(clients, commits, committed):
    clients.commit(5, producer=[7, 0])
    assert cursor(clients).committed == 0
    clients.end_transaction(commits=commits)
    assert cursor(clients).committed == committed


def test_a_group_has_no_coordinator_until_it_joins_or_commits(clients):
    clients.ask("OffsetFetch", positions=[{"group": "billing", "topic": "orders", "partition": 0, "offset": -1}])
    assert clients.history.reads.groups["billing"].coordinator == -1


@pytest.mark.parametrize(
    ("responses", "read_twice"),
    [
        pytest.param([(0, 5), (2, 5)], 3, id="a restart within a response"),
        pytest.param([(0, 5), (0, 3), (3, 5)], 0, id="a lost response and a shorter one"),
    ],
)
def test_a_fetch_from_within_the_last_response_shows_that_it_has_arrived(clients, responses, read_twice):
    clients.join()
    for begin, end in responses:
        clients.read(begin, end)
    assert clients.history.waits.activity.read_twice == read_twice


def test_only_records_that_are_fetched_again_are_a_rewind_or_read_twice(clients):
    clients.join()
    for begin, end in ((0, 5), (5, 10), (10, 10), (4, 4)):
        clients.read(begin, end)
    assert cursor(clients).rewinds_ns == []
    clients.read(0, 5, markers=[1])
    clients.read(5, 10)
    assert clients.history.waits.activity.read_twice == 9


def test_groups_with_one_client_id_are_told_apart_by_their_offsets_also_after_a_failover(clients):
    for group, offset in (("billing", 0), ("audit", 5), ("mail", 8)):
        clients.join(group, offset)
    for connection, begin, end in [("a", 5, 6), ("b", 8, 9), ("c", 0, 2), ("d", 6, 7), ("e", 0, 3), ("f", 9, 10)]:
        clients.read(begin, end, connection)
    assert [cursor(clients, group).end for group in ("billing", "audit", "mail")] == [3, 7, 10]


def test_of_two_groups_at_one_offset_the_one_that_has_waited_longer_reconnects_first(clients):
    for group in ("billing", "audit"):
        clients.join(group, 0)
        clients.read(0, 5, group)
    clients.read(5, 5, "billing")
    clients.read(5, 7, "new")
    assert [cursor(clients, group).end for group in ("billing", "audit")] == [5, 7]


def test_a_consumer_without_a_group_continues_after_a_failover(clients):
    clients.read(0, 5, "plain")
    clients.join(offset=0)
    clients.read(0, 5)
    clients.read(5, 7, "new")
    assert cursor(clients).end == 5


def test_a_group_that_once_started_without_an_offset_is_remembered_for_that(clients):
    clients.join(offset=-1)
    clients.join(offset=5)
    assert cursor(clients).had_no_offset


def test_a_member_that_joined_before_the_history_has_no_known_session_timeout(clients):
    clients.step("heartbeat")
    assert clients.history.takeover_ns == 0


def test_the_membership_of_a_group(clients):
    clients.step("join", member="rejected", error=79)
    clients.step("join", broker=2)
    (group,) = clients.history.routine.groups
    member = group.members["m1"]
    assert list(group.members) == ["m1"]
    assert group.coordinator == 2
    assert member.has_committed is False
    assert member.has_left is False
    assert member.assigned_ns == 0
    clients.step("revoked")
    clients.commit(1, broker=3)
    assert group.coordinator == 3
    assert member.has_committed is True
    assert len(group.rebalances_ns) == 2
    clients.step("leave")
    assert member.has_left


@pytest.mark.parametrize(
    ("events", "waited_ms"),
    [
        ("read feed 1s", 1000),
        ("read feed 1s commit", 0),
        ("read feed 1s commit-all", 1000),
        ("read feed 1s empty", 1000),
        ("read feed 1s empty commit-all", 1000),
        ("read feed 1s leave", 0),
        ("empty feed 1s", 1000),
        ("read feed 1s leave commit", 0),
        ("feed 1s empty", 0),
    ],
)
def test_a_record_waits_only_while_its_consumer_has_nothing_else_to_do(clients, events, waited_ms):
    actions = {
        "read": lambda: clients.read(0, 10),
        "empty": lambda: clients.read(10, 10),
        "feed": lambda: clients.feed(110),
        "commit": lambda: clients.commit(5),
        "commit-all": lambda: clients.commit(10),
        "leave": lambda: clients.step("leave"),
        "1s": lambda: setattr(clients, "now_ms", clients.now_ms + 1000),
    }
    clients.join()
    for event in events.split():
        actions[event]()
    clients.read(10, 11)
    assert clients.history.waits.activity.longest_wait.ms == pytest.approx(waited_ms, abs=10)


@pytest.mark.parametrize(("own", "other", "is_busy"), [(5, 5, True), (10, 5, False), (5, 10, False)])
def test_a_consumer_is_busy_only_with_partitions_in_which_its_commits_lag(clients, own, other, is_busy):
    returns = {"topic": "returns", "partition": 0}
    clients.ask("OffsetFetch", positions=[{**returns, "group": "billing", "offset": 0}])
    clients.ask("Fetch", fetched=[{**returns, "offset": 0, "next_offset": 10}])
    clients.join()
    clients.read(0, 10)
    clients.commit(own)
    clients.feed(110)
    clients.now_ms += 1000
    clients.ask("OffsetCommit", group="billing", committed=[{**returns, "offset": other}])
    assert (clients.now_ns - clients.history.reads.unread_since_ns(ORDERS) < 10**9) is is_busy
