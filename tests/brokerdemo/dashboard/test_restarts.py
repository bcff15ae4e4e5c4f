"""What the page draws of a restart, live and in its replay, and how that differs from a crash."""

import pytest

from brokerdemo.dashboard.recording import Recording, page_with
from tests.brokerdemo.dashboard.conftest import cut_texts
from tests.brokerdemo.dashboard.inputs import exit_broker, restart, status
from tests.brokerdemo.dashboard.pages import ARROWS, LivePage, serious, texts
from tests.brokerdemo.observe.recorded import Log

STEPS = ["asked to stop", "handing over leaders", "away", "back, and catching up", "in sync again"]


def head_of(page, broker):
    return [text for text in texts(page, f"thead th:nth-of-type({broker}) :is(.state, .timer)") if text]


@pytest.mark.long
def test_the_live_view_shows_each_step_and_nothing_of_a_crash(page):
    live, seen = LivePage(page), []
    for ms in restart(live, 0, 1, successor=2):
        seen.append((live.show(ms), head_of(page, 1)))
        live.view.status = status(("suspect", "live", "live"))  # as polled just before the handover
        live.view.status["brokers"][0]["changed_by"] = "restart"
        assert page.locator("th.dead").count() == 0
        assert "suspect" not in page.locator("#now").text_content()
    assert [title for title, _ in seen] == [f"Restart of broker 1: {step}." for step in STEPS]
    assert [head[-1] for _, head in seen] == ["shuts down", "hands over", "is away", "catches up", "✓ restarted"]
    assert page.evaluate(ARROWS) == [["handover", 1, 2]]


@pytest.mark.long
def test_a_rolling_restart_is_replayed_by_itself_after_its_last_broker(page):
    live = LivePage(page)
    for ms in (*restart(live, 0, 1, successor=2), next(second := restart(live, 500, 2, successor=3))):
        live.show(ms)
    page.clock.fast_forward(10_000)
    assert not page.evaluate("player.open")
    live.show(max(second))
    live.play_until("player.open")
    titles = live.play_until("at('title').textContent.includes('2: handing')")
    assert titles == [f"Restart of broker {broker}: {step}." for broker in (1, 2) for step in STEPS][:7]
    assert [head_of(page, broker) for broker in (1, 2)] == [["✓ restarted"], ["restarting", "hands over"]]
    assert page.evaluate(ARROWS) == [["handover", 2, 3]]
    assert texts(page, "td[data-role=leader] .hidden") == ["leader"]  # its successor serves already


@pytest.mark.long
def test_an_outage_during_a_restart_is_the_headline(page):
    live = LivePage(page)
    next(restart(live, 0, 1, successor=2))
    live.elect(20, -1, [1])
    live.view.status = status(("suspect", "live", "live"), leaders=-1)
    assert live.show(30) == "6 of 6 partitions are offline."


@pytest.mark.long
def test_a_broker_that_stays_away_shows_when_its_replicas_will_move(page):
    live = LivePage(page)
    for _ in zip(STEPS[:3], restart(live, 0, 1, successor=2), strict=False):
        live.show(310)
    live.show(5_300)
    assert head_of(page, 1) == ["restarting", "replicas move in 5 s"]


@pytest.mark.long
@pytest.mark.parametrize("crash", [lambda log: log.inject(420, "kill", 1), lambda log: exit_broker(log, 420, 1)])
def test_a_broker_that_dies_during_its_restart_is_dead(crash, page):
    live = LivePage(page)
    list(zip(STEPS[:4], restart(live, 0, 1, successor=2), strict=False))
    crash(live)
    assert "Restart" not in live.show(430)
    assert head_of(page, 1)[0] == "dead"


def test_the_replay_of_a_kill_shows_a_restart_that_was_under_way():
    log = Log()
    steps = restart(log, 0, 1, successor=2)
    next(steps)
    log.inject(10, "kill", 4)
    assert Recording(log.events).replay("f1")["before"]["restart 1"]["step"] == "stopping"


@pytest.mark.long
def test_a_broker_that_is_asked_to_stop_is_not_called_silent(page):
    live = LivePage(page)
    live.inject(0, "kill", 1, signal="TERM")
    live.add(1, "broker_stopping", 1)
    live.elect(20, 2, [2, 3])
    live.view.status = status(("suspect", "live", "live"))
    assert live.show(30) == "Broker 1 begins a controlled shutdown."
    assert head_of(page, 1) == ["stops"]
    assert page.evaluate(ARROWS) == [["handover", 1, 2]]


@pytest.mark.long
def test_a_saved_restart_can_be_replayed_and_each_step_fits_and_is_accessible(page, tmp_path):
    log = Log()
    list(restart(log, 0, 1, successor=2))
    (tmp_path / "report.html").write_text(page_with("test", [Recording(log.events)]))
    page.set_viewport_size({"width": 1280, "height": 720})
    page.emulate_media(reduced_motion="reduce")
    page.goto((tmp_path / "report.html").as_uri())
    page.keyboard.press("f")
    for step in STEPS:
        assert page.locator("#title").inner_text() == f"Restart of broker 1: {step}."
        assert cut_texts(page) == []
        if step in ("away", "in sync again"):
            assert serious(page, "light") == serious(page, "dark") == []
        page.keyboard.press("ArrowRight")
