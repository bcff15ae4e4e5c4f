"""What the projector draws of a lost broker and of lost records, and how its replays start and stop."""

import pytest

from brokerdemo.dashboard.recording import Recording
from tests.brokerdemo.dashboard.conftest import cut_texts
from tests.brokerdemo.dashboard.inputs import dead_broker, heal_and_truncate, move_replica, sample
from tests.brokerdemo.dashboard.pages import ARROWS, LivePage, draw, draw_shop, producer, seek, send, serious, texts
from tests.brokerdemo.observe.recorded import Log


def lost_broker():
    log = Log()
    dead_broker(log)
    move_replica(log)
    return log


def lost_records():
    """Return a cluster whose leader acknowledges offsets 5 to 8 while it is cut off, and later truncates them."""
    log = Log()

    def add_sample(ms, old_end, new_end, new_epochs):
        taken = sample(ms, acked=old_end) | {"groups": {}}
        logs = [[0, old_end, 5, [[0, 0]]], *[[0, new_end, new_end, new_epochs]] * 2]
        for of_broker, replica_log in zip(taken["logs"], logs, strict=True):
            of_broker["partitions"]["t/0"] = replica_log
        log.add(ms, "brokers_sampled", **taken)

    log.inject(0, "cut", 1, peers=[2, 3, 4, "coordination"], counts_acks=True)
    add_sample(700, 9, 5, [[0, 0]])
    log.lose(1_500, 1, "session_timeout")
    log.elect(1_510, 2, [2, 3])
    log.check(1_600)
    log.add(
        1_700, "records_lost", records=[{"partition": "t/0", "first": 5, "last": 8, "is_exact": True, "acks": ["1"]}]
    )
    add_sample(2_000, 9, 500, [[0, 0], [1, 5]])
    heal_and_truncate(log)
    return log


@pytest.mark.long
def test_the_znode_outlives_its_broker_and_then_the_leader_and_the_replica_move(page, tmp_path):
    draw(page, lost_broker(), tmp_path)
    page.keyboard.press("f")
    seek(page, 0)
    assert texts(page, ".dead .node:visible, .dead .timer") == ["/workers/1", "session ends in ≤ 1.5 s"]
    assert texts(page, ".controller .node:visible") == ["/master", "/workers/4"]
    assert page.evaluate(ARROWS) == []
    seek(page, 1_400)
    assert page.locator(".dead .workers.deleted").is_visible()
    assert texts(page, ".dead .timer") == ["session expired"]
    assert page.evaluate(ARROWS) == [["watch", 1, 4]]
    seek(page, 1_500)
    assert texts(page, ".dead .timer") == ["replicas move in 10 s"]
    assert page.evaluate(ARROWS)[1:] == [["leader", 1, 2]]
    seek(page, 12_000)
    assert page.evaluate(ARROWS)[1:] == [["replica", 1, 4]]


def test_a_new_controller_is_notified_of_master_and_a_new_fault_removes_the_arrow():
    log = Log()
    log.inject(0, "kill", 4)
    log.add(10, "registration_ended", broker=4, by="certificate")
    assert Recording(log.events).values["last master"] == 4
    log.add(20, "controller_elected", 2, controller_epoch=2)
    log.lose(30, 4)
    notified = Recording(log.events).values["notified 4"]
    assert notified["znode"] == "master"
    assert notified["watcher"] == 2
    log.inject(100, "pause", 1)
    assert "notified 4" not in Recording(log.events).values


@pytest.mark.long
def test_a_replay_enlarges_the_partition_that_loses_records(page, tmp_path):
    lost = ["5", "6", "7", "8"]
    draw(page, lost_records(), tmp_path)
    page.keyboard.press("f")
    assert texts(page, ".truncated [data-fate=lost] b") == lost
    seek(page, 0)
    assert texts(page, ".unknown") == ["not sampled"] * 3
    seek(page, 700)
    assert texts(page, "[data-fate=alone] b") == lost
    assert texts(page, ".mark") == ["high watermark 5"]
    seek(page, 2_000)
    assert texts(page, "[data-fate=lost] b") == lost
    assert texts(page, ".replica[data-role=leader] .folded b") == ["0…2", "13…499"]
    old, new = page.locator("[data-fate=lost]").first, page.locator(".record.round").first
    assert new.inner_text().split() == ["epoch", "1", "5"]
    assert new.bounding_box()["x"] == old.bounding_box()["x"]
    page.locator("td[data-role=leader]").click()
    assert page.locator("#partition").is_hidden()
    page.keyboard.press("e")
    assert page.locator("#partition").is_visible()


@pytest.mark.long
@pytest.mark.parametrize("lesson", [lost_broker, lost_records])
def test_each_stage_fits_and_is_accessible(lesson, page, tmp_path):
    draw(page, lesson(), tmp_path)
    for ms in (700, 2_000, 12_000):
        seek(page, ms)
        for _view in ("page", "projector"):
            assert cut_texts(page) == serious(page, "light") == serious(page, "dark") == []
            page.keyboard.press("f")


@pytest.mark.long
def test_waiting_records_are_said_to_be_at_the_broker_unless_the_producer_counts_them(page, tmp_path):
    cell = page.locator("tr", has_text="t/0").locator("td.producer")
    draw_shop(page, tmp_path)
    send(page, {"writes t/0 1": {"waiting": 1, "acked": 0, "only_here": 0}})
    assert cell.inner_text() == "1 waiting\nat the broker"
    send(page, producer("shop", backlog={"t/0": 90}))
    assert cell.inner_text() == "90 waiting\nin the producer"


@pytest.mark.long
def test_the_space_bar_controls_a_replay_and_enter_presses_the_focused_button(page, tmp_path):
    draw(page, lost_broker(), tmp_path)
    theme = page.locator("#theme")
    for is_playing in (True, False):
        theme.press("Space")
        assert page.evaluate("player.playing") == is_playing
        assert theme.inner_text() == "Theme: auto"
    theme.press("Enter")
    assert theme.inner_text() == "Theme: light"


@pytest.mark.long
def test_an_automatic_replay_gives_way_to_an_outage(page, tmp_path):
    def replays_by_itself():
        page.evaluate("scheduler.interrupt(); scheduler.playByItself('f1')")
        page.clock.fast_forward(2_500)
        return page.evaluate("player.open")

    page.clock.install()
    draw(page, lost_broker(), tmp_path)
    page.emulate_media(reduced_motion="no-preference")
    send(page, {})
    assert replays_by_itself()
    for _ in range(2):
        send(page, {"problems t/0": {"outage": "offline", "why": "", "counts": []}})
        page.clock.fast_forward(1_000)
    assert not page.evaluate("player.open")
    assert not replays_by_itself()
    send(page, {"problems t/0": None})
    assert page.evaluate("player.open")


def test_a_button_kills_a_broker_and_then_restarts_it(page):
    live = LivePage(page)
    assert texts(page, "#brokers .buttons button:visible") == ["Kill"] * 4
    for name in ("Kill broker 1", "Restart broker 1"):
        with page.expect_response("**/commands"):
            page.get_by_role("button", name=name).click()
        live.inject(0, "kill", 1)
        live.show(0)
        page.clock.fast_forward(600)  # or the next click would be the second of a double click
    assert live.commands == [("kill", 1), ("restart", 1)]


@pytest.mark.long
def test_an_automatic_replay_goes_on_with_the_reassignment_that_it_has_hidden(page):
    live = LivePage(page)
    dead_broker(live)
    live.show(1_600)
    live.play_until("player.open")
    move_replica(live)
    live.add(11_450, "assignment_written", 4, controller_epoch=1, partitions=["t/0"], replicas=[["t", 0, [4, 2, 3]]])
    live.show(30_000)
    titles = live.play_until("!player.open")
    assert [title for title in titles if title.startswith("Reassignment")] == [
        "Reassignment: broker 4 gets a replica of t/0.",
        "Reassignment: broker 1 loses its replica of t/0.",
    ]
    assert ["replica", 1, 4] in page.evaluate(ARROWS)  # its 15 s in the live view begin now
    live.show(120_000)
    assert page.evaluate(ARROWS) == []


@pytest.mark.long
def test_a_loss_is_the_headline_before_the_replay_at_its_end_and_until_its_banner_is_closed(page):
    loss = "4 acknowledged records of t/0 are lost (acks=1)."
    live = LivePage(page)
    live.events = lost_records().events
    assert live.show(4_200) == loss
    assert page.locator("#detail").inner_text() == live.view.values["fault f1"]["verdict"]["title"]
    page.keyboard.press("s")
    live.play_until("player.open")
    live.play_until("player.isFinished")
    assert texts(page, "#title, #detail") == [loss, "Broker 1 truncates 4 records of t/0."]
    page.keyboard.press("Escape")
    assert live.show(60_000) == loss
    page.get_by_role("button", name="Close the banner").click()
    assert live.show(60_000) == "Every partition is served."


@pytest.mark.long
@pytest.mark.parametrize(
    ("partition", "logs", "note"),
    [
        # The sample of a new leader is from before it has copied the log.
        ({"serving": False}, {1: [0, 90, 90, [[0, 0]]], 2: [0, 0, 0, []]}, "HW 90"),
        # It serves, but its last fetch had an older high watermark.
        ({}, {1: [0, 90, 90, [[0, 0]]], 2: [0, 90, 80, [[0, 0], [1, 90]]]}, "HW 90"),
        # After an unclean election, it has other records from offset 40 on.
        ({}, {1: [0, 90, 90, [[0, 0]]], 2: [0, 70, 60, [[0, 0], [1, 40]]]}, "HW 60"),
        # Only an empty replica outside the ISR is known.
        ({}, {3: [0, 0, 0, []]}, ""),
    ],
)
def test_the_high_watermark_is_not_that_of_a_replica_that_is_behind(partition, logs, note, page):
    LivePage(page)
    state = {"leader": 2, "epoch": 1, "serving": True, "isr": [2], "replicas": [1, 2, 3]} | partition
    state["roles"] = {1: "behind", 2: "leader", 3: "behind"}
    send(page, {"partition t/0": state} | {f"log t/0 {broker}": log for broker, log in logs.items()})
    assert texts(page, "tbody .note") == [note]
