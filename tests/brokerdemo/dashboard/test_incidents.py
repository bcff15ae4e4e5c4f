"""The page says about an incident what `timeline` says, whatever its members are."""

import pytest

from brokerdemo.cluster.health import orphan_lines
from brokerdemo.dashboard.headline import headline
from brokerdemo.dashboard.recording import Recording, page_with
from tests.brokerdemo.dashboard.conftest import cut_texts
from tests.brokerdemo.dashboard.figures import differing_figures
from tests.brokerdemo.dashboard.inputs import WRITING, dead_broker, exit_broker, move_replica, restart, sample, status
from tests.brokerdemo.dashboard.pages import ARROWS, LivePage, texts
from tests.brokerdemo.observe.example_events import TRANSCRIPTS, load
from tests.brokerdemo.observe.recorded import Log

GROUP = {"coordinator": 1, "protocol": "classic", "state": "Stable", "topics": ["t"], "members": [], "offsets": {}}


def written(ms):
    return sample(ms, producers={"shop": WRITING["shop"] | {"partitions": ["t/0"]}}) | {"groups": {}}


def lose_records(log, ms, first, count):
    lost = {"partition": "t/0", "first": first, "last": first + count - 1, "is_exact": True, "acks": ["1"]}
    log.add(ms, "records_lost", records=[lost])


def kill_and_return(log, ms, broker, leader, *, lost):
    """Kill the leader of t/0, which loses the records `lost` as (first, count), and let it catch up again."""
    log.inject(ms, "kill", broker, counts_acks=True)
    log.lose(ms + 10, broker)
    log.elect(ms + 20, leader, sorted({1, 2, 3} - {broker}))
    lose_records(log, ms + 40, *lost)
    log.check(ms + 80)
    log.start(ms + 1_000, broker)
    log.set_isr(ms + 1_100, [1, 2, 3])
    log.check(ms + 1_200)


def restart_with_a_kill(log):
    """Restart brokers 1 to 3 in turn, and kill broker 4 during the second turn."""
    for broker in (1, 2, 3):
        steps = restart(log, 1_000 * broker, broker, successor=broker % 3 + 1)
        next(steps)
        if broker == 2:
            log.inject(2_002, "kill", 4, counts_acks=True)
            log.lose(2_010, 4)
        log.check(max(steps) + 50)


@pytest.fixture
def live(page):
    page.emulate_media(reduced_motion="reduce")  # no replay begins by itself
    return LivePage(page, brokers=5)


@pytest.mark.long_except(10)
@pytest.mark.parametrize("name", sorted(path.name.split(".")[0] for path in TRANSCRIPTS.glob("*.xz")))
def test_every_figure_is_that_of_the_timeline_in_a_recorded_sequence(name):
    recording = Recording()
    for event in load(name)["events"]:
        recording.apply(event)
        recording.summaries()  # as for an open page, so that a summary which is not updated is found
    recording.advance(recording.model.now_ns, {})
    assert differing_figures(recording.values, recording.model) == []


@pytest.mark.long
def test_a_restart_and_a_kill_during_it_share_their_table_and_their_answers(live, page):
    restart_with_a_kill(live)
    assert "Restart" not in live.show(3_600)  # it would name only the brokers since the kill
    assert texts(page, "#answers i") == ["After restart brokers 1-3 (s1), then kill broker 4 (f1): "]
    assert differing_figures(live.view.values, live.model) == []
    for _view in ("projector", "page"):
        assert texts(page, "#stop td:first-child:visible") == ["1", "2", "3"]
        assert cut_texts(page) == live.violations() == []
        page.keyboard.press("f")
    assert [step.partition(":")[0] for step in live.captions("s1").splitlines() if "in sync again" in step] == [
        f"Restart of broker {broker}" for broker in (1, 2, 3)
    ]


@pytest.mark.long_except(1)
@pytest.mark.parametrize("overlaps", [False, True])
def test_a_saved_page_has_a_row_and_a_replay_for_a_restart_and_for_a_kill(overlaps, page, tmp_path):
    log = Log(brokers=5)
    if overlaps:
        restart_with_a_kill(log)
    else:
        list(restart(log, 0, 1, successor=2))
        log.fail_over(9_000, 4, 2, [1, 2, 3])
        log.check(9_100)
    (tmp_path / "report.html").write_text(page_with("", [Recording(log.events)]))
    page.emulate_media(reduced_motion="reduce")
    page.goto((tmp_path / "report.html").as_uri())
    for name, title in (
        ("restart broker", "Restart of broker 1: asked to stop."),
        ("kill broker", "Broker 4 is killed."),
    ):
        page.get_by_role("button", name=name).press("Enter")
        assert page.locator("#title").inner_text() == title
        assert page.locator("#faults [aria-current]:focus").count() == 1


def test_the_report_of_one_member_has_its_whole_incident():
    log = Log(brokers=5)
    restart_with_a_kill(log)
    recording = Recording(log.events)
    recording.keep_only("f1")
    assert list(recording.replays()) == ["s1", "f1"]


@pytest.mark.long
def test_a_loss_after_the_recovery_is_in_the_total_but_not_in_the_row_of_the_kill(live, page):
    kill_and_return(live, 0, 1, 2, lost=(5, 14))
    lose_records(live, 60_000, 900, 1)
    assert live.show(60_100, written(60_100)) == "15 acknowledged records of t/0 are lost (acks=1)."
    assert texts(page, "td.producer b") == ["15 lost"]
    for text in texts(page, "#harm p, #answers"):
        assert text.count("acknowledged record") == text.count("15 acknowledged records") == 1
    assert page.locator(".row-lost").text_content() == "14 lost"


@pytest.mark.long
def test_the_return_of_a_leader_adds_to_the_total_and_has_a_row_below_the_kill(live, page):
    kill_and_return(live, 0, 1, 2, lost=(5, 14))
    live.show(2_000)
    page.keyboard.press("s")
    live.play_until("player.open")
    live.elect(60_000, 1, [1, 2, 3])
    live.add(60_000, "stop_began", stop="m1", action="elect", brokers=[], counts_acks=True, is_sequel=True)
    live.show(60_010)
    assert page.evaluate("player.open")  # nobody has given a command
    lose_records(live, 60_020, 900, 1)
    live.add(60_010, "move_ended", stop="m1")
    page.keyboard.press("Escape")
    assert live.show(60_300, written(60_300)) == "15 acknowledged records of t/0 are lost (acks=1)."
    assert texts(page, "td.producer b") == ["15 lost"]
    assert texts(page, "#answers i") == ["After kill broker 1 (f1): "]
    rows = page.locator(".row-name, .row-lost").all_text_contents()
    assert rows == ["kill broker 1 (f1)", "14 lost", "preferred leader election (m1)", "1 lost"]
    assert page.evaluate(ARROWS)[-1] == ["leader", 2, 1]
    assert differing_figures(live.view.values, live.model) == []
    assert [caption.partition(". ")[0] for caption in live.captions("m1").splitlines()][:2] == [
        "Leaders return to their preferred replicas",
        "t/0: leader 2 -> 1, epoch 2",
    ]


def test_a_removal_has_a_row_a_table_and_a_replay():
    log = Log()
    log.add(0, "stop_began", stop="s1", action="remove", brokers=[1], counts_acks=True)
    log.add(1, "broker_stopping", 1)
    log.elect(20, 2, [2, 3])
    exit_broker(log, 300, 1)
    log.add(310, "broker_removed", broker=1)
    values = Recording(log.events).values
    assert (values["fault s1"]["name"], values["fault s1"]["complete"]) == ("remove broker 1", True)
    assert values["incident s1"]["table"][1][:2] == ("1", "remove")
    assert log.captions("s1").startswith("Broker 1 shuts down to be removed.")
    assert differing_figures(values, log.model) == []


@pytest.mark.long
def test_the_banner_adds_up_the_incidents_until_it_is_closed(live, page):
    kill_and_return(live, 0, 1, 2, lost=(5, 14))
    kill_and_return(live, 30_000, 2, 3, lost=(900, 1))
    assert live.show(32_000, written(32_000)) == "15 acknowledged records are lost."
    assert texts(page, "td.producer b") == ["15 lost"]
    shares = "1 after kill broker 2 (f2); 14 after kill broker 1 (f1)"
    assert texts(page, "#harm p") == [f"15 acknowledged records are lost: {shares}"]
    page.get_by_role("button", name="Close the banner").click()
    kill_and_return(live, 60_000, 3, 1, lost=(2_000, 2))
    assert live.show(62_000) == "2 acknowledged records of t/0 are lost (acks=1)."
    assert texts(page, "td.producer b") == ["2 lost"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_like_kafka", "role", "state"), [(True, "leader", "Stable"), (False, "lost", "no coordinator")]
)
def test_a_fenced_broker_is_drawn_as_serving_if_it_serves(is_like_kafka, role, state, live, page):
    live.view.recording.model.state.is_like_kafka = is_like_kafka
    offsets = {"replicas": [["__consumer_offsets", 0, [1]]], "changes": [["__consumer_offsets", 0, 1, 0]]}
    live.add(0, "assignment_written", 4, controller_epoch=1, partitions=["__consumer_offsets/0"], **offsets)
    live.add(1, "leader_started", 1, topic="__consumer_offsets", partition=0, leader_epoch=0)
    live.add(100, "broker_fenced", 1, reason="no_reply")
    live.show(200, sample(200) | {"groups": {"g": GROUP}})
    assert texts(page, "th.fenced .state") == ["fenced"]
    assert page.locator("td[data-role]").first.get_attribute("data-role") == role
    assert texts(page, "th.consumer > .state") == [state]


def test_a_removed_broker_is_called_removed():
    reply = status(registered=(1, 2), leaders=1)
    reply["brokers"] = reply["brokers"][:2]
    shown = headline({"cluster": {"state": "up"}}, reply)
    text = " ".join([shown["detail"], *shown["more"]])
    assert [line.strip() in text for line in orphan_lines(reply)] == [True, True]
    assert "not in sync" not in text


@pytest.mark.long
def test_a_replay_that_was_stepped_to_its_end_goes_on_when_the_replicas_move(page):
    live = LivePage(page)
    dead_broker(live)
    live.show(1_600)
    page.keyboard.press("s")
    live.play_until("player.open")
    while not page.evaluate("player.isAtLastCaption"):
        page.keyboard.press("ArrowRight")
    assert texts(page, "#pace") == ["more follows"]
    move_replica(live)
    live.show(11_500)
    live.play_until("at('title').textContent === 'Reassignment: broker 4 gets a replica of t/0.'")


def test_each_prediction_is_marked_or_not_known_yet(live, page):
    page.keyboard.press("q")
    live.add(-5, "brokers_sampled", **sample(-5) | {"groups": {}})
    live.inject(0, "kill", 1, 2, counts_acks=True)
    for broker in (1, 2):
        live.lose(10, broker)
    live.elect(20, -1, [1])
    live.check(100)
    live.show(200)
    for question in page.locator("#predict fieldset").all():
        question.get_by_role("button").first.click()
    page.get_by_role("button", name="Show it").click()
    live.play_until("player.open")
    while not page.locator("#predict").is_visible():
        page.keyboard.press("ArrowRight")
    assert texts(page, "#predict strong") == ["the operating system", "not known yet", "not known yet"]
    assert texts(page, "#predict small b") == ["✓", "?", "?"]


def test_a_broker_that_begins_to_stop_is_not_called_restarted():
    log = Log()
    log.inject(0, "slow", 3, peers=[4], delay_ms=5)
    next(restart(log, 100, 1, successor=2))
    assert "Broker 1 shuts down" in log.captions()
