"""The values and the headline of the live page, for invented events and samples."""

import pytest

from brokerdemo.common.durations import readable_ms
from brokerdemo.dashboard.live_view import LiveView
from brokerdemo.dashboard.recording import Recording
from brokerdemo.dashboard.traffic import update_delays
from brokerdemo.observe.statements.answers import gap_of
from brokerdemo.observe.statements.wording import say
from tests.brokerdemo.dashboard.inputs import WRITING, heal_and_truncate, sample, status
from tests.brokerdemo.observe.recorded import START_MS, Log, checked, t_ns, waited

SERVED = "Every partition is served."


def member(name, *partitions, expires_ms=None):
    session = expires_ms and (START_MS + expires_ms, 10_000)
    return {"member_id": name, "client_id": name, "partitions": partitions, "session": session}


class Page(Log):
    """An invented cluster with an open page."""

    def __init__(self):
        super().__init__()
        self.view = LiveView(self.events)
        self.view.status = status()

    def title(self, ms, *offsets, **clients):
        for event in self.events[self.view.recording.last_seq :]:
            self.view.apply(event)
        self.view.add_sample({**sample(ms, *offsets, **clients), "demo_clients": {}}, t_ns(ms), t_ns(ms))
        return self.view.summary(t_ns(ms))["headline"]["title"]


def test_a_slow_follower_holds_up_the_high_watermark_and_then_leaves_and_joins():
    page = Page()
    assert [page.title(ms, (ms + 9, ms, ms), ms) for ms in (0, 2_000)] == [SERVED] * 2  # it trails, but advances
    assert page.title(3_000, (3_000, 2_000, 2_999), 2_000) == "The high watermark of t/0 waits for broker 2."
    assert page.view.values["log t/0 1"][1:3] == [3_000, 2_000]
    page.set_isr(4_000, [1, 3])
    assert page.title(4_100, (4_000, 2_000, 4_000), 4_000) == "Broker 2 leaves the ISR of t/0."
    page.set_isr(5_000, [1, 2, 3])
    assert [page.title(ms, [5_000] * 3, 5_000) for ms in (5_100, 12_000)] == ["Broker 2 joins the ISR of t/0.", SERVED]


@pytest.mark.parametrize(("of_leader", "who"), [({"lagging": [2]}, "broker 2"), ({}, "the ISR")])
def test_the_leader_names_a_follower_that_has_the_record_but_has_not_fetched_again(of_leader, who):
    page = Page()
    titles = [page.title(ms, (6, 6, 6), 5, **of_leader) for ms in (0, 2_000)]
    assert titles == [SERVED, f"The high watermark of t/0 waits for {who}."]


@pytest.mark.parametrize(("gone_ms", "has_expired"), [(10_100, True), (8_000, False)])
def test_a_silent_consumer_loses_its_partitions(gone_ms, has_expired):
    page, silent = Page(), member("x", "t/0", expires_ms=10_000)
    assert page.title(0, members=[member("x", "t/0"), member("y")]) == SERVED
    assert page.title(5_000, members=[silent, member("y")]) == "Consumer A of g is silent, with a lag of 3."
    expiry = "The session of consumer A of g has expired after 10 s."
    assert page.title(gone_ms, members=[member("y")]) == (expiry if has_expired else SERVED)
    assert page.title(14_000, members=[member("y", "t/0")]) == "Consumer B of g takes over t/0."


def test_only_a_transaction_that_stays_open_is_the_title():
    page = Page()
    titles = [page.title(ms, stable={"t/0": offset}) for ms, offset in ((0, 0), (4_000, 3), (8_000, 3))]
    assert titles == [SERVED, SERVED, "A transaction is open on t/0."]
    assert page.view.values["stable t/0 1"] == 3
    assert page.title(9_000) == SERVED
    assert "stable t/0 1" not in page.view.values


def cut_leader(**of_leader):
    """Return a page on which broker 1 was cut off with 4 records that its followers lack, and was replaced."""
    page = Page()
    page.add(-5, "brokers_sampled", **sample(-5))
    page.inject(0, "cut", 1, peers=[2, 3, 4, "coordination"], counts_acks=True)
    for ms, end in ((100, 6), (700, 9)):
        page.add(ms, "brokers_sampled", **sample(ms, (end, 5, 5), **{k: v - 9 + end for k, v in of_leader.items()}))
    page.held_up = page.title(800, (9, 5, 5), **of_leader)
    page.lose(1_500, 1, "session_timeout")
    page.elect(1_510, 2, [2, 3])
    page.check(1_600)
    return page


def test_acknowledged_records_are_followed_until_they_are_lost():
    page = cut_leader(acked=9)
    assert page.held_up == "4 records of t/0 are acknowledged, but only on broker 1."
    assert page.captions().count("only on broker 1") == 1
    assert page.held_up in page.captions()
    page.add(
        1_700, "records_lost", records=[{"partition": "t/0", "first": 5, "last": 8, "is_exact": True, "acks": ["1"]}]
    )
    page.title(1_800)
    assert page.view.values["lost t/0"] == [{"from": 5, "to": 9, "is_exact": True, "at_ms": START_MS + 1_700}]
    heal_and_truncate(page)
    assert page.title(4_200).startswith("Broker 1 truncates 4 ")
    summary = page.view.values["incident f1"]
    assert summary["harm"] == "4 acknowledged records of t/0 are lost (acks=1)"
    assert summary["answers"][0] == (f"{summary['harm']}.", "bad")
    assert summary["lost"] == 4
    assert page.view.values["fault f1"]["questions"][-1]["was"] == "4"


def test_records_are_not_said_to_be_only_on_the_leader_if_a_replica_is_not_sampled():
    page = Page()
    page.inject(0, "cut", 1, peers=[2])
    assert "only on" not in page.title(800, (9, 5), acked=9)


def test_a_truncation_of_unacknowledged_records_raises_no_alarm():
    page = cut_leader(waiting=4)
    assert "4 records of t/0 wait at the leader for an acknowledgement." in page.captions()
    heal_and_truncate(page)
    assert "truncates" not in page.title(4_200)
    summary = page.view.values["incident f1"]
    assert summary["harm"] == ""
    assert summary["lost_by"] == {}
    assert [role for _, role in summary["answers"]] == ["good", ""]
    assert summary["answers"][1][0].startswith("t/0 took no writes")
    assert page.view.values["fault f1"]["questions"][-1]["was"] == "0"


def test_records_of_the_prober_that_were_not_read_back_raise_no_alarm():
    page = Page()
    page.fail_over(0, 1, 2, [2, 3])
    check = {
        "event": "records_checked",
        "t_ns": t_ns(90),
        "fault": "f1",
        **checked(0),
        "acked": 5,
        "lost": 0,
        "unreadable": 2,
    }
    page.events.append({**check, "unavailable_ms": 40})
    assert page.summary()["harm"] == ""
    assert "not read back" in page.summary()["answers"][-1][0]


def test_an_outage_that_lasts_keeps_growing_without_events():
    page = Page()
    page.inject(0, "cut", 1, peers=["clients"], counts_acks=True)
    for seconds in (2, 300):
        page.title(seconds * 1_000)
        assert f"{readable_ms(seconds * 1_000)} so far" in page.view.values["incident f1"]["answers"][1][0]


def test_a_gap_that_grows_names_the_other_stalled_partitions():
    gap = {"fault": "f1", "partition": "t/0", "ms": 2_000, "is_ongoing": True, "others": ["t/1"]}
    update_delays(users := {"gaps": {}}, "f1", {"shop": waited(gap)})
    assert "t/1" in say(gap_of("shop", users["gaps"]["shop"]))


def test_a_replay_shows_the_high_watermark_that_waits_for_a_slow_follower():
    log = Log()
    log.inject(0, "slow", 1, peers=[2], delay_ms=3_000)
    for ms in (100, 1_500, 2_900):
        log.add(ms, "brokers_sampled", **sample(ms, (ms, 5, ms)))
    steps = Recording(log.events).replay("f1")["steps"]
    assert [step["ms"] for step in steps if step["title"] == "The high watermark of t/0 waits for broker 2."] == [2_900]


def test_the_prober_is_the_subject_only_while_no_client_writes():
    page = Page()
    page.view.status = status(prober={"topic": "__prober", "stalled": [0]})
    assert page.title(0) == "Every partition has a leader."
    assert page.title(1, producers={}).startswith("The prober's writes")


def test_a_replay_measures_the_producer_instead_of_the_prober():
    log = Log()
    log.fail_over(0, 1, 2, [2, 3])
    check = {
        "event": "records_checked",
        "t_ns": t_ns(90),
        "fault": "f1",
        **checked(0),
        "acked": 5,
        "lost": 0,
        "unreadable": 0,
    }
    log.events.append({**check, "unavailable_ms": 40})
    assert "the prober's" in log.captions()
    for ms, gap_ms in ((200, 70), (400, 350), (800, 350)):
        producer = WRITING["shop"] | waited({"fault": "f1", "partition": "t/0", "ms": gap_ms})
        log.add(ms, "brokers_sampled", **sample(ms, producers={"shop": producer}))
    assert "prober" not in log.captions()
    assert log.captions().count("Longest wait") == 1
    assert "Longest wait of shop: 350 ms, on t/0." in log.captions()


@pytest.mark.parametrize("unreadable", [0, 2])
def test_a_replay_leaves_out_the_prober_also_before_a_gap_is_sampled(unreadable):
    log = Log()
    log.add(-5, "brokers_sampled", **sample(-5))
    log.fail_over(0, 1, 2, [2, 3])
    check = {"event": "records_checked", "t_ns": t_ns(90), "fault": "f1", **checked(0), "acked": 5, "lost": 0}
    log.events.append({**check, "unreadable": unreadable, "unavailable_ms": 40})
    assert "prober" not in log.captions()


def test_a_replay_has_no_caption_for_an_answer_that_may_still_change():
    def add_gap(ms, **gap):
        producer = WRITING["shop"] | waited({"fault": "f1", "partition": "t/0", "ms": ms, **gap})
        log.add(ms, "brokers_sampled", **sample(ms, producers={"shop": producer}))

    log = Log()
    log.inject(0, "pause", 1, counts_acks=True)
    log.lose(1_500, 1, "session_timeout")
    log.elect(1_510, 2, [2, 3])
    log.check(1_600)
    add_gap(4_000, is_ongoing=True)
    assert "so far" not in log.captions()
    log.heal(6_000, "f1")
    add_gap(6_400)
    assert "Longest wait of shop: 6.40 s, on t/0." in log.captions()
    assert "Your topics lost no acknowledged record." in log.captions()


def test_a_consumer_has_the_same_letter_in_a_replay():
    page = Page()
    page.title(-900, members=[member("x"), member("y")])
    page.add(-5, "brokers_sampled", **sample(-5, members=[member("y")]))
    page.fail_over(0, 1, 2, [2, 3])
    page.title(100, members=[member("y")])
    for values in (page.view.values, page.view.recording.replay("f1")["before"]):
        assert [member["letter"] for member in values["group g"]["members"]] == ["B"]


def test_the_headline_counts_down_the_session_of_a_dead_broker():
    page = Page()
    page.inject(0, "kill", 1, session_timeout_ms=9_000)
    page.view.status = status(("dead", "live", "live"))
    until_ms = page.model.state.broker(1).silence.timeout_ms
    assert page.title(until_ms - 400) == "Broker 1 is dead, but its session lasts up to 0.4 s more."
    shown = page.view.summary(t_ns(until_ms + 1))["headline"]
    assert shown["title"] == "Broker 1 is dead, but its session is still open."
    assert shown["detail"] == "The cluster reacts when the session ends and /workers/1 is deleted."
    assert shown["more"]


def test_a_caption_counts_the_backlog_that_a_producer_reports():
    log = Log()
    log.inject(0, "pause", 2)
    producers = {"shop": WRITING["shop"] | {"backlog": {"t/0": 90}}}
    log.add(900, "brokers_sampled", **sample(900, (6, 5, 6), producers=producers, waiting=1))
    assert "90 records of t/0 wait for an acknowledgement." in log.captions()


def test_brokers_on_other_hosts_are_listed():
    view = Page().view
    view.status["brokers"][1]["local"] = False
    assert view.summary(0)["remote"] == [2]
