"""A consumer group's stalls, lag and repeated reads, from the fetches that brokers have followed."""

import weakref
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from brokerdemo.broker.core.replication.partition import Role
from brokerdemo.broker.serving import consumer_activity
from brokerdemo.broker.serving.consumer_activity import ConsumerActivity, Fetch
from brokerdemo.cluster import sampler
from brokerdemo.observe.fault_chart import stages_of_readers
from brokerdemo.observe.model import readers
from brokerdemo.observe.model.disruptions import Disruptions
from brokerdemo.observe.model.reader import Reader, Stall
from brokerdemo.observe.model.readers import Readers
from brokerdemo.observe.statements import answers
from brokerdemo.observe.statements.wording import say
from brokerdemo.testing.harness.control.readers import caught_up
from tests.brokerdemo.observe.recorded import MS, Log, t_ns

STEP_MS = 10


class Consumer:
    """It reads everything in each step while it is `on`, and at once fetches again."""

    def __init__(self, group, client_id, port, offset=0, every_ms=STEP_MS):
        self.group, self.client_id, self.offset, self.every_ms = group, client_id, offset, every_ms
        self.address, self.is_open, self.on, self.commits, self.fetch = f"127.0.0.1:{port}", True, True, True, None


class Shop:
    """The partition t/0, its consumers, its leader and the supervisor, in steps of 10 ms from 3 s before a fault."""

    def __init__(self):
        self.log, self.activity, self.readers, self.pid = Log(), ConsumerActivity(), Readers(), 1
        self.now_ms, self.stamps, self.consumers, self.committed = -3_000, [], [], {}
        self.write_every_ms, self.stamp_shift_ms, self.visible, self.has_leader = STEP_MS, 0, None, True
        self.late_cursors, self.answers = [], True

    def add(self, group="billing", client_id=None, **options):
        self.consumers.append(consumer := Consumer(group, client_id or group, len(self.consumers), **options))
        return consumer

    def until(self, ms):
        while self.now_ms < ms:
            self.now_ms += STEP_MS
            if self.write_every_ms and self.now_ms % self.write_every_ms == 0:
                self.stamps.append(self.now_ms + self.stamp_shift_ms)
            for consumer in self.consumers:
                if consumer.on and self.has_leader and self.now_ms % consumer.every_ms == 0:
                    self._read(consumer)
            if self.now_ms % 1_000 == 0 and self.now_ms >= 0:
                self.sample()

    def _read(self, consumer):
        end = len(self.stamps) if self.visible is None else self.visible
        partition = SimpleNamespace(leader_epoch=self.pid, role=Role.LEADER)
        replica = SimpleNamespace(
            where=("t", 0), partition=partition, log=SimpleNamespace(log_end_offset=len(self.stamps))
        )
        fetch = consumer.fetch or Fetch(consumer, consumer.client_id, t_ns(self.now_ms))
        if consumer.offset < end:
            stamp_ms = t_ns(self.stamps[consumer.offset]) // MS
            records = SimpleNamespace(position=0, file=SimpleNamespace(read=lambda *_: stamp_ms))
            self.activity.note(fetch, replica, consumer.offset, end, records)
            fetch.note_sent()
            consumer.offset = end
            fetch = Fetch(consumer, consumer.client_id, t_ns(self.now_ms))
        self.activity.note(fetch, replica, consumer.offset, end, None)
        consumer.fetch = fetch if t_ns(self.now_ms - 500) < fetch.arrived_ns else None
        if consumer.commits and self.now_ms % 500 == 0:
            self.committed[consumer.group] = consumer.offset

    def sample(self):
        groups, model, now_ns = {}, self.log.model, t_ns(self.now_ms)
        for each in filter(lambda each: each.group, self.consumers):
            offsets = {"t/0": self.committed[each.group]} if each.group in self.committed else {}
            group = groups.setdefault(each.group, {"topics": ["t"], "members": [], "offsets": offsets})
            group["members"] += [{"client_id": each.client_id, "host": "127.0.0.1"}] * each.is_open
        during = model.latest and Disruptions(model.latest[0], model.state, model.outages, now_ns)
        outages = during.outages_between if during else lambda *_: []
        is_answered = self.has_leader and self.answers
        cursors, ends = (self.activity.collect(), {"t/0": len(self.stamps)}) if is_answered else ([], {})
        cursors, self.late_cursors = self.late_cursors + cursors, []
        readings = self.readers.sample(now_ns, cursors, ends, groups, outages)
        self.log.add(self.now_ms, "brokers_sampled", logs=[], groups={}, producers={}, readings=readings)

    def inject(self, kind="kill", target=4):
        """Inject a fault at 0 ms. By default it has no effect on t/0."""
        self.until(0)
        self.log.inject(0, kind, target)
        self.readers.begin(self.log.model.latest[0])

    def fail_over(self):
        """Kill the leader at 0 ms. The cluster has recovered after 80 ms."""
        self.inject("kill", 1)
        self.log.lose(10, 1)
        self.log.elect(20, 2, [2, 3])
        self.log.check(80)

    def stall(self, consumer, until_ms):
        consumer.on, consumer.fetch = False, None
        self.until(until_ms - STEP_MS)
        consumer.on = True

    def reading(self, ms, group="billing"):
        self.until(ms)
        return self.log.report()["users"]["readers"].get(group)

    def said(self, ms):
        self.until(ms)
        return [say(statement) for statement in answers.stalled_groups([self.log.report()])]


@pytest.fixture
def shop(monkeypatch):
    shop = Shop()
    clock = SimpleNamespace(monotonic_ns=lambda: t_ns(shop.now_ms), time_ns=lambda: t_ns(shop.now_ms))
    monkeypatch.setattr(consumer_activity, "time", clock)
    monkeypatch.setattr(consumer_activity, "os", SimpleNamespace(getpid=lambda: shop.pid))
    monkeypatch.setattr(
        consumer_activity, "read_header", lambda stamp_ms, _: SimpleNamespace(base_timestamp_ms=stamp_ms)
    )
    return shop


def test_a_group_that_reads_on_is_measured_and_not_affected(shop):
    shop.add()
    shop.inject()
    assert shop.said(3_000) == []
    reading = shop.reading(3_000)
    assert (reading["stalled_ms"], reading["caught_up_ms"], reading["read_again"]) == (0, 0, 0)


def test_a_stall_is_reported_while_it_lasts_and_after_its_end(shop):
    consumer = shop.add()
    shop.inject()
    shop.stall(consumer, 9_400)
    so_far = "group billing has read nothing of t/0 for 8.99 s so far; its lag rose to 900, and is not gone yet"
    assert (shop.said(9_390), shop.readers.is_undecided) == ([so_far], True)
    consumer.offset -= 12
    over = "group billing read nothing of t/0 for 9.40 s; its lag rose to 952, and was gone after 9.40 s"
    assert (shop.said(10_000), shop.readers.is_undecided) == ([f"{over}; 12 records read again"], False)
    assert [(stage.label, stage.end_ms) for stage in stages_of_readers([shop.log.report()])] == [
        ("reading", 9_400),
        ("caught up", 9_400),
    ]


@pytest.mark.parametrize("stamp_shift_ms", [0, -3_600_000, 3_600_000])
def test_the_time_without_new_records_is_no_stall(shop, stamp_shift_ms):
    shop.write_every_ms, shop.stamp_shift_ms = 2_500, stamp_shift_ms
    shop.add()
    shop.inject()
    assert shop.said(9_000) == []


def test_a_slow_consumer_is_stalled_only_beyond_its_own_pace(shop):
    consumer = shop.add(every_ms=600)
    shop.inject()
    assert shop.said(3_000) == []
    shop.stall(consumer, 6_000)
    assert shop.reading(7_000)["stalled_ms"] == 2_990


def test_a_group_that_was_stuck_or_absent_is_no_victim(shop):
    stuck = shop.add()
    shop.until(-2_000)
    stuck.on = False
    shop.inject()
    shop.until(1_000)
    shop.add("late")
    assert (shop.said(5_000), shop.reading(5_000, "late")) == ([], None)


def test_a_brief_stall_after_the_recovery_does_not_put_off_the_catching_up(shop):
    consumer = shop.add()
    shop.fail_over()
    shop.stall(consumer, 400)
    shop.until(5_000)
    shop.stall(consumer, 5_800)
    assert shop.reading(6_000)["caught_up_ms"] == 400


def test_a_response_that_a_cut_holds_up_is_read_when_it_leaves(shop):
    consumer = shop.add()
    shop.inject()
    consumer.on = False
    shop.until(STEP_MS)
    shop.write_every_ms, held = 0, consumer.fetch
    replica = SimpleNamespace(where=("t", 0), partition=SimpleNamespace(leader_epoch=1), log=Mock(log_end_offset=301))
    shop.activity.note(held, replica, consumer.offset, 301, Mock())
    shop.until(2_500)
    held.note_sent()
    consumer.on, consumer.offset, consumer.fetch = True, 301, None
    assert shop.reading(3_000)["stalled_ms"] == 2_490


LEFT = "was left with no members and a lag of 50"


@pytest.mark.parametrize("commits", [False, True])
def test_a_group_that_leaves_with_a_lag_is_reported_but_not_as_stalled(shop, commits):
    consumer, _ = shop.add(), shop.add("audit")
    consumer.commits = commits
    shop.inject()
    shop.until(500)
    consumer.on = consumer.is_open = False
    assert (shop.said(5_000), shop.reading(5_000)["is_gone"]) == ([f"group billing {LEFT}"], True)
    assert not shop.readers.is_undecided


@pytest.mark.parametrize("commits", [False, True])
def test_a_group_that_has_finished_is_not_reported_for_later_records(shop, commits):
    consumer = shop.add()
    consumer.commits = commits
    shop.inject()
    shop.until(500)
    shop.write_every_ms, consumer.on, consumer.is_open = 0, False, False
    last = SimpleNamespace(where=("t", 0), partition=SimpleNamespace(leader_epoch=1), log=Mock(log_end_offset=351))
    shop.stamps.append(500)  # no later fetch confirms the response with this record
    shop.activity.note(consumer.fetch, last, 350, 351, Mock())
    consumer.fetch.note_sent()
    shop.committed = dict.fromkeys(shop.committed, 351)
    shop.until(1_000)
    shop.write_every_ms = STEP_MS
    assert shop.said(5_000) == []


@pytest.mark.parametrize(("write_every_ms", "lines"), [(STEP_MS, [f"group billing {LEFT}"]), (0, [])])
def test_a_group_that_leaves_in_an_outage_has_finished_only_if_the_flow_had_ended(shop, write_every_ms, lines):
    consumer = shop.add()
    shop.until(-2_000)
    shop.write_every_ms = write_every_ms
    shop.inject("kill", 1)
    shop.has_leader, shop.write_every_ms, consumer.on, consumer.is_open = False, 0, False, False
    shop.until(1_500)
    shop.log.lose(1_500, 1)
    shop.log.elect(1_500, 2, [2, 3])
    shop.has_leader, shop.write_every_ms = True, STEP_MS
    assert shop.said(5_000) == lines


@pytest.mark.parametrize(
    ("left_ms", "end"), [(2_500, f"400 ms; then the group {LEFT}"), (70_500, "was gone after 400 ms")]
)
def test_a_group_that_leaves_after_its_stall_is_reported_unless_that_is_much_later(shop, left_ms, end):
    consumer = shop.add()
    shop.fail_over()
    shop.stall(consumer, 400)
    shop.until(left_ms)
    consumer.on = consumer.is_open = False
    assert shop.said(left_ms + 2_000)[0].endswith(end)


def test_a_group_that_returns_was_stalled_meanwhile(shop):
    consumer = shop.add()
    shop.fail_over()
    shop.until(500)
    consumer.on = consumer.is_open = False
    shop.until(69_990)
    shop.add(offset=consumer.offset)
    over = "group billing read nothing of t/0 for 69.5 s; its lag rose to 6950, and was gone after 70.0 s"
    assert (shop.said(71_000), "is_gone" in shop.reading(71_000)) == ([over], False)


def test_records_that_consumers_may_not_see_yet_stall_them(shop):
    shop.add()
    shop.inject()
    shop.visible = len(shop.stamps)  # as behind an open transaction, or a follower that holds up the high watermark
    shop.until(2_500)
    shop.visible = None
    assert shop.reading(3_000)["stalled_ms"] == 2_500


@pytest.mark.parametrize(("write_every_ms", "stalled_ms"), [(STEP_MS, 3_990), (0, 0)])
def test_a_partition_without_a_leader_stalls_the_readers_of_a_flow(shop, write_every_ms, stalled_ms):
    shop.add()
    shop.until(-2_000)
    shop.write_every_ms = write_every_ms
    shop.inject("kill", 1)
    shop.has_leader, shop.write_every_ms = False, 0
    assert shop.reading(4_000)["stalled_ms"] == stalled_ms


def test_a_reader_is_followed_to_the_next_leader_and_the_next_member(shop):
    first = shop.add(client_id="one")
    first.commits = False
    shop.inject()
    first.on, shop.activity, shop.pid = False, ConsumerActivity(), 2
    shop.until(2_490)
    shop.add(client_id="two", offset=first.offset - 30)
    reading = shop.reading(3_000)
    assert (reading["stalled_ms"], reading["read_again"], reading["caught_up_ms"]) == (2_500, 30, 2_500)


def test_two_answers_of_a_broker_in_one_sample_are_of_the_same_reader(shop):
    shop.add()
    shop.inject()
    shop.until(1_500)
    shop.late_cursors = shop.activity.collect()
    assert shop.said(9_000) == []
    assert shop.readers.unread() == {"billing": []}
    assert shop.reading(9_000)["read_again"] == 0


def test_a_reader_is_followed_to_a_new_leader_that_misses_a_sample(shop):
    consumer = shop.add()
    shop.fail_over()
    shop.activity, shop.pid, shop.answers = ConsumerActivity(), 2, False
    shop.stall(consumer, 100)
    assert shop.said(1_000) == []
    shop.answers = True
    shop.until(2_500)
    shop.write_every_ms = 0
    assert shop.said(9_000) == []
    assert shop.readers.unread() == {"billing": []}


def test_a_stall_is_kept_although_its_leader_misses_the_samples_after_it(shop):
    consumer = shop.add()
    shop.inject()
    shop.stall(consumer, 5_400)
    shop.answers = False
    shop.until(7_000)
    shop.answers = True
    assert shop.reading(9_000)["stalled_ms"] == 5_390


def test_a_missing_answer_is_no_stall(shop):
    shop.add(every_ms=30)
    shop.inject()
    shop.until(1_000)
    shop.answers = False
    assert shop.said(3_000) == []
    assert shop.readers.is_undecided


def test_a_group_is_measured_although_its_leader_answers_only_after_the_fault(shop):
    consumer = shop.add()
    shop.answers = False
    shop.inject()
    assert shop.reading(1_000) is None
    shop.answers = True
    shop.stall(consumer, 5_400)
    assert shop.reading(9_000)["stalled_ms"] == 4_390


@pytest.mark.parametrize("rival", ["audit", None])
def test_the_commits_tell_apart_consumers_with_one_client_id(shop, rival):
    stalled, healthy = shop.add(client_id="rdkafka"), shop.add(rival, "rdkafka")
    healthy.commits = False
    shop.inject()
    stalled.on = False
    whose = "of one of the groups audit, billing" if rival else "perhaps of group billing"
    assert shop.said(3_000)[0].startswith(f"a consumer with the shared client id rdkafka ({whose}) has read nothing")
    if rival:
        healthy.commits = True
        assert [line.split(" of ")[0] for line in shop.said(6_000)] == ["group billing has read nothing"]
        assert shop.reading(6_000, "audit")["stalled_ms"] == 0


def test_a_consumer_without_a_group_neither_ends_a_stall_nor_begins_one(shop):
    member, stranger = shop.add(client_id="rdkafka"), shop.add(None, "rdkafka")
    shop.inject()
    stranger.on = False
    assert shop.said(5_000) == []
    member.on = False
    shop.until(6_000)
    shop.add(None, "rdkafka", offset=len(shop.stamps))
    assert shop.reading(9_000)["is_ongoing"]


def test_a_closed_connection_is_freed_although_nobody_has_collected_its_reads(shop):
    first = shop.add(client_id="first")
    shop.until(-2_000)
    first.offset, first.fetch = 0, None  # this ends one cursor, and the end of the connection ends another
    shop.until(-1_000)
    first.is_open, first.fetch, connection = False, None, weakref.ref(shop.consumers.pop())
    del first
    shop.add(client_id="second")
    shop.until(-500)
    assert connection() is None
    assert [cursor["client_id"] for cursor in shop.activity.collect()] == ["first", "first", "second"]


class Waiting:
    """What `caught_up` needs of a cluster. A wait looks three times, a second apart."""

    def __init__(self, shop):
        self._shop, self._caught_up = shop, set()

    async def _ask(self, call):
        return {"reports": [self._shop.log.report()], "unread": self._shop.readers.unread()}

    async def _wait(self, look, *_):
        for _ in range(3):
            self._shop.until(self._shop.now_ms + 1_000)
            if not (missing := await look()):
                return
        raise TimeoutError(*missing)


@pytest.mark.parametrize("was_awaited", [False, True])
async def test_a_group_that_has_exited_has_caught_up_only_if_that_was_seen_before(shop, was_awaited):
    consumer, cluster = shop.add(), Waiting(shop)
    shop.inject()
    if was_awaited:
        await caught_up(cluster, "f1", "billing", "")
    consumer.on = consumer.is_open = False
    with nullcontext() if was_awaited else pytest.raises(TimeoutError, match="it has no members"):
        assert (await caught_up(cluster, "f1", "billing", "")).caught_up_ms == 0


async def test_a_group_that_hangs_too_late_for_the_report_has_not_caught_up(shop):
    consumer, cluster = shop.add(), Waiting(shop)
    shop.fail_over()
    shop.until(70_000)
    consumer.on = False
    assert shop.said(71_000) == []
    with pytest.raises(TimeoutError, match="has read nothing more of t/0"):
        await caught_up(cluster, "f1", "billing", "")
    consumer.on = True
    assert (await caught_up(cluster, "f1", "billing", "")).stalled_ms == 0


def test_a_group_that_is_too_large_for_a_recorded_sample_is_still_known():
    large = {"members": [], "offsets": {f"t/{number}": 0 for number in range(600)}}
    log = Log()
    log.add(0, "brokers_sampled", **sampler._shortened({"logs": [], "groups": {"large": large}, "producers": {}}))
    assert log.model.state.groups == {"large"}


@pytest.mark.parametrize(
    ("periods_s", "peak_lag"),
    [
        ([(0, 10, 10), *[(0, 2, 2)] * 5], 1_200),
        ([(0, 10, 10), *[(at, at + 2, at + 2) for at in range(0, 10, 2)]], 1_200),
        ([(0, 3, 3), *[(4, 6, 6)] * 5], 1_000),
        ([(0, 4, 4), (0, 2, 6)], 500),
        ([(0, 4, 4), (0, 2, None)], 600),
        ([(0, 2 + number / 10_000, 3) for number in range(1_000)], 200_000),
    ],
    ids=["one lasts longer", "in turns", "after the longest", "one catches up", "one stays behind", "all at once"],
)
def test_the_peak_lag_is_that_of_one_moment(periods_s, peak_lag):
    """Each partition gets 100 records a second. A period has the times of its stall, and of catching up."""
    stalls = []
    for number, period_s in enumerate(periods_s):
        began_ns, ended_ns, calm_ns = (None if s is None else t_ns(0) + round(s * 1_000 * MS) for s in period_s)
        stall = Stall({"g"}, began_ns, ended_ns, (ended_ns - began_ns) // (10 * MS), caught_up_ns=calm_ns)
        stalls.append((Reader({"partition": f"t/{number}"}, {"g"}, 0, 0), stall))
    fault = SimpleNamespace(incident_ns=t_ns(0), ms=float)
    assert readers._reading(fault, stalls, 0)["peak_lag"] == pytest.approx(peak_lag, rel=0.03)
