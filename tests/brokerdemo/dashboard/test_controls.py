"""The page's keys, buttons and menus do what they show. The test stands in for the server."""

import pytest

from tests.brokerdemo.dashboard.conftest import cut_texts
from tests.brokerdemo.dashboard.inputs import WRITING, dead_broker, sample
from tests.brokerdemo.dashboard.pages import LivePage, send, texts

SERVED = "Every partition is served."


@pytest.fixture
def live(page):
    page.emulate_media(reduced_motion="reduce")  # no replay begins by itself
    return LivePage(page)


def demo(acks="1", state="live"):
    return sample(0) | {"groups": {}, "demo_clients": {"demo-producer": {"state": state, "acks": acks}}}


@pytest.mark.long
@pytest.mark.parametrize(("key", "verb"), [("k", "kill"), ("p", "pause"), ("r", "restart")])
def test_a_key_is_armed_only_while_its_prompt_is_shown(key, verb, live, page):
    page.keyboard.press(key)
    assert live.show(0).startswith(f"Type the broker to {verb}")
    page.clock.fast_forward(6_000)
    assert live.show(6_000) == SERVED
    page.keyboard.type(f"3{key}x3")
    with page.expect_response("**/commands"):
        page.keyboard.type(f"{key}2")
    assert live.commands == [(verb, 2)]
    assert live.show(6_000) == SERVED


@pytest.mark.long
def test_a_replay_shows_the_prompt_too(live, page):
    dead_broker(live)
    live.show(1_600)
    page.keyboard.press("s")
    live.play_until("player.open")
    page.keyboard.press("k")
    assert texts(page, "#title") == ["Type the broker to kill."]


@pytest.mark.long
def test_a_reload_keeps_the_modes_and_the_acks_of_the_producer(live, page):
    page.keyboard.press("q")
    page.reload()
    live.show(0, demo(acks="1"))
    assert page.locator("body.projector").count() == 1
    assert page.evaluate("predict.isOn")
    assert page.get_by_role("link", name="Save").is_visible()
    acks = page.get_by_role("combobox", name="acks")
    assert acks.input_value() == "1"
    acks.select_option("0")
    live.show(100, demo(acks="1"))
    assert acks.input_value() == "0"


@pytest.mark.long
def test_a_link_that_is_pasted_into_a_read_only_tab_gives_it_the_buttons(live, page):
    page.evaluate("sessionStorage.removeItem('token')")
    page.reload()
    assert page.locator("#read-only").is_visible()
    with page.expect_event("load"):
        page.evaluate("location.hash = 't=token'")
    live.show(0)
    assert page.get_by_role("button", name="Kill broker 1").is_visible()
    assert "#" not in page.url


@pytest.mark.long
def test_the_focus_stays_with_a_process_whose_buttons_change(live, page):
    page.keyboard.press("f")
    live.show(0, demo())
    page.get_by_role("button", name="Pause demo-producer").focus()
    live.show(100, demo(state="paused"))
    assert page.locator(":focus").get_attribute("aria-label") == "Resume demo-producer"
    live.show(200, demo(state="dead"))
    assert page.locator(":focus").get_attribute("aria-label") == "Producers and consumer groups"
    send(page, {"server coordination": {"state": "live"}})
    page.get_by_role("button", name="Pause coordination server").focus()
    send(page, {"server coordination": {"state": "paused"}})
    assert page.locator(":focus").get_attribute("aria-label") == "Resume coordination server"


@pytest.mark.long
@pytest.mark.parametrize("response", [{"status": 404}, {"body": '{"steps": ['}])
def test_a_replay_that_cannot_be_loaded_is_reported(response, live, page):
    dead_broker(live)
    live.show(1_600)
    page.route("**/replays/*", lambda route: route.fulfill(**response))
    page.keyboard.press("s")
    page.get_by_text("The replay could not be loaded.").wait_for()
    assert page.evaluate("scheduler.state.name") == "live"


@pytest.mark.long
@pytest.mark.parametrize(
    ("response", "detail"),
    [
        (
            {"json": {"error": {"what": "no broker 9", "do": "brokerdemo status"}}},
            "No broker 9. Try: brokerdemo status",
        ),
        ({"body": "Internal Server Error"}, "The dashboard does not answer."),
    ],
)
def test_a_refused_command_is_explained_below_the_title(response, detail, live, page):
    page.route("**/commands", lambda route: route.fulfill(status=409, **response))
    page.keyboard.type("k9")
    page.get_by_text("The command has failed.").wait_for()
    assert texts(page, "#detail") == [detail]


@pytest.mark.long
def test_a_long_line_of_answers_gets_shorter_and_not_smaller(live, page):
    dead_broker(live)
    live.show(1_600)
    answers = [[f"Answer {number} is about a partition that took no writes for a while.", ""] for number in range(9)]
    for _view in ("projector", "page"):
        send(page, {"incident f1": live.view.values["incident f1"] | {"answers": answers}})
        assert 1 < len(texts(page, "#answers span > span:visible")) < len(answers)
        assert page.locator("#answers > span").evaluate("(text) => text.style.fontSize") == ""
        assert "…" in page.locator("#answers > span").evaluate("(text) => getComputedStyle(text, ':after').content")
        assert cut_texts(page) == []
        page.keyboard.press("f")


@pytest.mark.long
def test_a_broker_has_its_rack_in_its_column(live, page):
    live.view.status["brokers"][0]["rack"] = "<b>a"
    live.show(0)
    assert texts(page, "thead th:nth-of-type(1) .timer") == ["rack <b>a"]


@pytest.mark.long
def test_the_second_click_of_a_double_click_does_not_press_the_button_that_has_taken_the_place(live, page):
    kill = page.get_by_role("button", name="Kill broker 1").bounding_box()
    for state in "dead", "live":
        with page.expect_response("**/commands"):
            page.mouse.click(kill["x"] + kill["width"] / 2, kill["y"] + kill["height"] / 2)
        send(page, {"broker 1": live.view.values["broker 1"] | {"state": state}})
        page.clock.fast_forward(300)
        page.mouse.click(kill["x"] + kill["width"] / 2, kill["y"] + kill["height"] / 2)
        page.clock.fast_forward(1_000)
    with page.expect_response(lambda response: '"target":2' in (response.request.post_data or "")):
        page.keyboard.type("p2")
    assert live.commands == [("kill", 1), ("restart", 1), ("pause", 2)]


@pytest.mark.long
def test_a_page_whose_server_has_ended_with_the_cluster_does_not_claim_to_know_the_cluster(live, page):
    send(page, {"cluster": live.view.values["cluster"] | {"state": "stopped"}})
    page.clock.fast_forward(2_000)
    page.evaluate("live.again()")
    assert texts(page, "#title, #detail") == [
        "The dashboard has ended with its cluster.",
        "Start it again: brokerdemo dashboard --cluster c",
    ]


@pytest.mark.long
def test_all_of_workers_stays_in_view_when_the_other_panels_fill_up(live, page):
    page.set_viewport_size({"width": 1280, "height": 800})
    page.keyboard.press("f")
    for ms in range(0, 5_000, 1_000):
        live.fail_over(ms, 1, 2, [2, 3])
        live.check(ms + 100)
        live.start(ms + 200, 1)
        live.elect(ms + 300, 1, [1, 2, 3])
        live.check(ms + 400)
    live.show(5_000, sample(0, producers={f"shop-{number}": WRITING["shop"] for number in range(16)}) | {"groups": {}})
    tree, last = (page.locator(selector).last.bounding_box() for selector in (".tree", ".tree .child"))
    assert last["y"] + last["height"] <= tree["y"] + tree["height"] + 1


@pytest.mark.long
def test_a_planned_move_is_not_called_a_problem(live, page):
    page.keyboard.press("f")
    replicas = [["t", 0, [4, 2, 3, 1]], *(["u", number, [4]] for number in range(20))]
    live.add(0, "assignment_written", 4, controller_epoch=1, partitions=[], replicas=replicas)
    live.show(100)
    assert "1 partition, 1 moving" in texts(page, ".topic small")
