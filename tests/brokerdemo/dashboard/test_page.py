"""Tests of the live dashboard in a real browser. They share one cluster, one dashboard and one Chromium."""

import http.client
import json
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.dashboard.recording import Recording, page_with
from brokerdemo.harness.control.fresh_cluster import fresh_cluster
from tests.brokerdemo.dashboard.conftest import CUT, Dashboard, cut_texts
from tests.brokerdemo.dashboard.test_replay import golden
from tests.brokerdemo.observe.recorded import Log

SHARED_HOST = "" if sys.platform == "darwin" else "127.0.0.2"  # macOS has only one loopback address


@pytest.fixture(scope="module")
def dashboard(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dashboard]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BROKERDEMO_HOME", str(tmp_path_factory.mktemp("home")))
        topics = (TopicSpec(name="demo", partitions=3),)
        with fresh_cluster(UpOptions(brokers=3, base_port=0, topics=topics, load_per_s=50)):
            found = Dashboard("--share", SHARED_HOST)
            yield found
            found.stop()


# --- without a browser

COMMAND = json.dumps({"verb": "kill", "target": "1"})


@pytest.mark.parametrize(
    ("method", "path", "headers", "status"),
    [
        ("GET", "/", {"Host": "evil.example"}, 400),  # DNS rebinding
        ("GET", "/events", {"Host": "evil.example"}, 400),
        ("GET", "/commands", {}, 404),
        ("GET", "/server.py", {}, 404),
        ("POST", "/commands", {}, 403),
        ("POST", "/commands", {"X-Brokerdemo-Token": "0" * 32}, 403),
        ("POST", "/commands", {"X-Brokerdemo-Token": "right", "Origin": "http://evil.example"}, 403),
        ("POST", "/commands", {"X-Brokerdemo-Token": "right", "Sec-Fetch-Site": "cross-site"}, 403),
    ],
)
def test_only_the_user_can_give_commands(
    method: str, path: str, headers: dict[str, str], status: int, dashboard: Dashboard
) -> None:
    link = urlsplit(dashboard.url)
    if headers.get("X-Brokerdemo-Token") == "right":
        headers = {**headers, "X-Brokerdemo-Token": link.fragment.removeprefix("t=")}
    connection = http.client.HTTPConnection(link.netloc, timeout=50)
    connection.request(method, path, COMMAND if method == "POST" else None, headers)
    response = connection.getresponse()
    assert response.status == status
    assert response.getheader("Access-Control-Allow-Origin") is None
    connection.close()
    assert [broker["state"] for broker in dashboard.cluster.call("status")["brokers"]] == ["live"] * 3


@pytest.mark.parametrize("body", ["[]", '{"verb": ["kill"], "target": 1}', '{"verb": "kill", "target": {}}'])
def test_a_malformed_command_is_rejected(body: str, dashboard: Dashboard) -> None:
    link = urlsplit(dashboard.url)
    connection = http.client.HTTPConnection(link.netloc, timeout=50)
    connection.request("POST", "/commands", body, {"X-Brokerdemo-Token": link.fragment.removeprefix("t=")})
    assert connection.getresponse().status == 400
    connection.close()


@pytest.mark.skipif(not SHARED_HOST, reason="there is no second loopback address")
@pytest.mark.parametrize("command", [{"verb": "heal", "target": "1"}, {"verb": "traffic start", "target": "all"}])
@pytest.mark.parametrize("host", [SHARED_HOST, "127.0.0.1"])
def test_the_shared_view_shows_the_page_but_rejects_commands_with_the_token(
    host: str, command: dict[str, str], dashboard: Dashboard
) -> None:
    link = urlsplit(dashboard.url)
    headers = {"Host": f"{host}:{link.port}", "X-Brokerdemo-Token": link.fragment.removeprefix("t=")}
    with closing(http.client.HTTPConnection(SHARED_HOST, link.port, timeout=50)) as connection:
        connection.request("GET", "/", headers=headers)
        shown = connection.getresponse()
        assert (shown.status, b"<html" in shown.read()) == (200, True)
        connection.request("POST", "/commands", json.dumps(command), headers)
        rejected = connection.getresponse()
        assert (rejected.status, b"for watching only" in rejected.read()) == (403, True)


def test_until_down_ends_the_dashboard_with_its_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))
    with ExitStack() as stack:
        with fresh_cluster(UpOptions(brokers=1, base_port=0, topics=(), load_per_s=0)):
            started = Dashboard("--until-down", "--port", "0")
            stack.callback(started.stop)
            connection = stack.enter_context(
                closing(http.client.HTTPConnection(urlsplit(started.url).netloc, timeout=50))
            )
            connection.request("GET", "/events")
            messages = stack.enter_context(connection.getresponse())
            assert any(b'"state":"live"' in message for message in messages)
        assert started.wait(timeout_s=30) == 0


# --- in the browser


def serious(page: Any, theme: str) -> list[str]:
    """Return the serious and critical accessibility violations that axe finds in this colour scheme."""
    from axe_playwright_python.sync_playwright import Axe

    page.emulate_media(color_scheme=theme, reduced_motion="reduce")
    violations = Axe().run(page).response["violations"]
    return [
        f"{violation['id']}: {node['html']}"
        for violation in violations
        if violation["impact"] in ("serious", "critical")
        for node in violation["nodes"]
    ]


def test_each_button_gives_its_command(page: Any, dashboard: Dashboard) -> None:
    page.route("**/commands", lambda route: route.fulfill(json={}))
    page.goto(dashboard.url)

    def command_of(*buttons: str) -> tuple[str, int | str]:
        with page.expect_request("**/commands") as sent:
            for name in buttons:
                page.get_by_role("button", name=name).click()
        return sent.value.post_data_json["verb"], sent.value.post_data_json["target"]

    assert command_of("Pause broker 3") == ("pause", 3)
    assert command_of("More for broker 1", "Power cut") == ("power-cut", 1)
    assert command_of("Kill coordination server") == ("kill", "coordination")
    for acks in ("0", "1", "all"):
        page.get_by_role("combobox", name="acks").select_option(acks)
        assert command_of("Start traffic") == ("traffic start", acks)
    remote = "present.values.remote = [3]; redraw(); controls.row.lastChild.innerHTML"
    assert page.evaluate(remote) == "on another host"

    assert page.get_by_text("Read-only").is_hidden()
    page.evaluate("sessionStorage.clear()")
    page.reload()
    page.get_by_role("rowheader", name="demo/0").wait_for()
    assert (page.get_by_text("Read-only").is_visible(), page.get_by_role("button", name="Kill").count()) == (True, 0)


@pytest.mark.long
def test_a_command_without_a_free_connection_fails_visibly_and_never_happens(page: Any, dashboard: Dashboard) -> None:
    windows, sent = [page, *(page.context.new_page() for _ in range(5))], []
    page.route("**/commands", lambda route: (sent.append(route.request.post_data_json["verb"]), route.fulfill(json={})))
    for window in windows:
        window.goto(dashboard.url)
        window.get_by_role("button", name="Kill broker 3").wait_for()
    page.get_by_role("button", name="Kill broker 3").click()
    page.get_by_text("Nothing was done").wait_for()
    windows[1].evaluate("""Object.defineProperty(document, "hidden", { value: true });
        document.dispatchEvent(new Event("visibilitychange"))""")
    with page.expect_response("**/commands"):
        page.get_by_role("button", name="Pause broker 3").click()
    assert sent == ["pause"]


def test_a_report_lists_skipped_thresholds_last(page: Any, tmp_path: Path) -> None:
    outcomes = [{"passed": None, "skipped": True}, {"passed": True}, {"passed": False}]
    rows = [{"metric": "m", "expr": "max < 5", "value": 7.25, **outcome} for outcome in outcomes]
    (tmp_path / "report.html").write_text(page_with("", [Recording()], status="failed", thresholds=rows))
    page.goto((tmp_path / "report.html").as_uri())
    assert page.locator("#verdict button b").all_inner_texts() == ["✗", "✓", "skipped"]
    assert page.locator("#verdict .skipped span").inner_text() == "7.3"


def draw(page: Any, log: Log, folder: Path) -> None:
    """Open a report of an invented cluster at the last step of its first replay."""
    (folder / "report.html").write_text(page_with("", [Recording(log.events)], fault="f1"))
    page.emulate_media(reduced_motion="reduce")
    page.goto((folder / "report.html").as_uri())
    page.locator("#clock").wait_for()
    page.evaluate("player.seek(player.endS)")


@pytest.mark.parametrize(
    ("targets", "peers", "lines_before", "labels", "arcs"),
    [
        ([1, 2], [3, 4, "coordination"], [3], ["cut off, also from coordination"], 0),
        ([2], [1, 3, 4], [2, 3], ["cut off"], 0),
        ([1], [2, 3, "coordination"], [], [], 3),  # broker 4 reaches all others, so this is no split
    ],
)
def test_a_split_is_a_dividing_line(
    targets: list[int],
    peers: list[Any],
    lines_before: list[int],
    labels: list[str],
    arcs: int,
    page: Any,
    tmp_path: Path,
) -> None:
    log = Log()
    log.inject(0, "cut", *targets, peers=peers)
    log.inject(100, "slow", 4, peers=["clients"], delay_ms=5)  # it ends the first replay
    draw(page, log, tmp_path)
    divided = "[...brokers.heads].filter(([, head]) => head.column.matches('.divided')).map(([id]) => id)"
    assert page.evaluate(divided) == lines_before
    assert page.locator(".side").all_inner_texts() == labels
    assert page.locator(".link.cut").count() == arcs


def test_each_topic_shows_its_own_group_and_prefers_one_with_a_silent_member(page: Any, tmp_path: Path) -> None:
    def group(topic: str, session: list[int] | None = None) -> dict[str, Any]:
        member = {"member_id": "m", "client_id": "c", "partitions": [f"{topic}/0"], "session": session}
        state = {"coordinator": 4, "protocol": "classic", "state": "CompletingRebalance", "offsets": {}}
        return {**state, "topics": [topic], "members": [member]}

    log = Log()
    written = {"partitions": ["u/0"], "replicas": [["u", 0, [4]]], "changes": [["u", 0, 4, 0]]}
    log.add(-100, "assignment_written", 4, controller_epoch=1, **written)
    groups = {"audit": group("u"), "billing": group("u", [1, 1]), "mailer": group("t")}
    log.add(-5, "brokers_sampled", logs=[], groups=groups, producers={})
    log.inject(0, "pause", 1)
    log.inject(100, "pause", 2)
    draw(page, log, tmp_path)
    assert page.locator(".topic .consumer .name").all_inner_texts() == ["billing", "mailer"]
    assert page.locator("#brokers .letter").all_inner_texts() == ["B", "C"]
    assert page.locator("#brokers .silent").all_inner_texts() == ["B"]
    assert page.locator(".topic .state").first.evaluate("(state) => state.scrollWidth <= state.clientWidth")
    assert page.evaluate("brokers.table.parentNode.scrollWidth <= brokers.table.parentNode.clientWidth")
    page.get_by_role("button", name="audit", exact=True).click()
    assert page.locator("#brokers .letter").all_inner_texts() == ["A", "C"]


def draw_shop(page: Any, folder: Path, **producer: Any) -> None:
    """Open the live view of an invented cluster. `shop` writes to t/0 and u/0, and has lost 4 records of u/0."""
    log = Log()
    written = {"partitions": ["u/0"], "replicas": [["u", 0, [4]]], "changes": [["u", 0, 4, 0]]}
    log.add(-100, "assignment_written", 4, controller_epoch=1, **written)
    log.add(-90, "leader_started", 4, topic="u", partition=0, leader_epoch=0)
    log.inject(0, "pause", 3, counts_acks=True)
    log.add(50, "records_lost", records=[{"partition": "u/0", "first": 5, "last": 8, "is_exact": True, "acks": ["1"]}])
    log.lose(1_500, 3, "session_timeout")
    log.elect(1_510, 1, [1, 2])
    (folder / "report.html").write_text(page_with("", [Recording(log.events)]))
    page.goto((folder / "report.html").as_uri())
    shop = {"records_per_s": 5, "errors": {"NOT_ENOUGH_REPLICAS": 3}, "acks": "1", "partitions": ["t/0", "u/0"]}
    page.evaluate("scheduler.interrupt()")
    send(page, {"producer shop": shop | producer, "log t/0 1": [0, 5, 5, []], "log u/0 4": [0, 5, 5, []]})


def send(page: Any, changes: dict[str, Any]) -> None:
    """Apply changes as if the server had sent them, and draw the live view."""
    page.evaluate("(changes) => (heard({ changes, now_ms: 0 }), drawPresent())", changes)


GAP = {"fault": "f1", "partition": "t/0", "ms": 3_680}


def test_a_partition_whose_gap_goes_on_has_no_arrow(page: Any, tmp_path: Path) -> None:
    cell = page.locator("tr", has_text="t/0").locator("td.producer")
    draw_shop(page, tmp_path, longest_gap=GAP | {"is_ongoing": True})
    assert cell.inner_text().split() == ["no", "ack", "for", "3.68", "s"]
    shop = page.evaluate("present.values['producer shop']")
    send(page, {"producer shop": shop | {"longest_gap": GAP}})
    assert cell.get_attribute("data-writes") == "flowing"
    send(page, {"producer shop": shop | {"longest_gap": GAP | {"partition": "u/0"}, "ongoing_gaps": {"t/0": 900}}})
    assert "for 900 ms" in cell.inner_text()


def test_a_producer_that_has_stopped_does_not_label_the_column_of_one_that_writes(page: Any, tmp_path: Path) -> None:
    draw_shop(page, tmp_path)
    send(page, {"producer old": {"records_per_s": 0, "errors": {}, "acks": "all", "partitions": ["t/0", "u/0"]}})
    assert page.locator("th.producer").inner_text().split() == ["shop", "acks=1", "5", "records/s"]


def test_the_line_stays_until_a_replay_begins_unless_the_class_predicts(page: Any, tmp_path: Path) -> None:
    draw_shop(page, tmp_path)
    page.evaluate("scheduler.state = { name: ANNOUNCED }; drawPresent()")
    assert "After pause broker 3" in page.locator("#answers").inner_text()
    page.evaluate("predict.isOn = true; drawPresent()")
    assert page.locator("#answers").inner_text() == ""


def test_the_projector_follows_the_traffic_and_a_closed_banner_stays_closed(page: Any, tmp_path: Path) -> None:
    page.clock.install()
    draw_shop(page, tmp_path)
    page.keyboard.press("f")
    topic = page.get_by_role("combobox", name="Topic")
    send(page, {"log t/0 1": [0, 6, 6, []], "log u/0 4": [0, 6, 6, []]})
    assert topic.input_value() == "u"  # both have traffic, and it has the loss
    assert cut_texts(page) == []
    page.get_by_role("button", name="Close the banner").click()
    assert topic.input_value() == "t"
    page.clock.fast_forward(10_000)
    send(page, {"log u/0 4": [0, 7, 7, []]})
    assert topic.input_value() == "u"
    draw_shop(page, tmp_path)
    assert page.locator("#harm").is_hidden()


def test_states_and_counts_are_labelled(page: Any, tmp_path: Path) -> None:
    draw_shop(page, tmp_path)
    assert page.locator(".errors").inner_text() == "errors in total: 3 × NOT_ENOUGH_REPLICAS"
    assert {"acked", "lost"} <= set(page.locator("#brokers .legend span:visible").all_inner_texts())
    send(page, {"server coordination": {"state": "paused"}})
    colours = page.locator("th.paused .state, .server .state").evaluate_all(
        "(states) => states.map((state) => getComputedStyle(state).color)"
    )
    assert colours == [colours[0]] * 2
    page.evaluate("delete present.values['znode /workers/2']; drawPresent({ 'znode /workers/2': 'session_closed' })")
    assert page.locator(".cause").inner_text() == "session closed"
    page.keyboard.press("f")
    assert page.locator("#harm button, #projector").all_inner_texts() == ["Exit", "Close"]


def test_kill_a_broker_and_see_it_in_slow_motion(page: Any, dashboard: Dashboard, tmp_path: Path) -> None:
    from playwright.sync_api import expect

    page.goto(dashboard.url)
    expect(page.locator("#title")).to_have_text("Every partition is served.")
    assert "#t=" not in page.url  # the token does not stay in the address bar
    assert serious(page, "light") == []
    page.get_by_role("button", name="More for broker 2").press("Enter")
    expect(page.get_by_role("heading", name="Broker 2")).to_be_focused()  # a repeated key press is harmless
    page.keyboard.press("Escape")
    page.emulate_media(reduced_motion="no-preference")
    page.get_by_role("button", name="Kill broker 2").click()

    expect(page.locator("#connection")).to_have_text("slow motion")  # the replay begins by itself
    expect(page.locator("#title")).to_have_text("Broker 2 is killed.")
    expect(page.get_by_role("button", name="Restart broker 2")).to_be_in_viewport()
    told = []
    page.get_by_role("slider").focus()  # as after a click on the time line
    for _ in range(4):
        page.keyboard.press("ArrowRight")
        told.append(page.locator("#title").inner_text())
    assert told[0] == "Broker 2 exits."
    assert told[1] in ("/workers/2 is deleted.", "/master, /workers/2 are deleted.")
    assert page.locator("#znodes .gone").count() >= 1
    assert serious(page, "dark") == []

    # The same replay opens from disk.
    with page.expect_download() as download:
        page.get_by_role("link", name="Save").click()
    report = tmp_path / "report.html"
    download.value.save_as(report)
    page.goto(report.as_uri())
    expect(page.locator("#title")).to_have_text("Broker 2 is killed.")
    expect(page.get_by_role("rowheader", name="demo/0")).to_be_visible()


PLACES = """() => ["#stage", "#brokers thead", "#brokers tbody tr:last-child", "#track", "#controls"].map((part) => {
  const { left, top, width, height } = document.querySelector(part).getBoundingClientRect();
  return [left, top, width, height].map(Math.round).join(" ");
})"""


@pytest.mark.long
def test_a_projector_shows_a_whole_replay_on_one_screen_and_nothing_jumps(page: Any, tmp_path: Path) -> None:
    """Also covers the questions before the replay, and the comparison with the answers at its end."""
    from playwright.sync_api import expect

    before: list[dict[str, Any]] = [{"event": "broker_registered", "t_ns": 0, "broker": id_} for id_ in range(1, 6)]
    replicas = [["demo", number, [1, 2, 3]] for number in range(6)]
    changes = [["demo", number, 1, 0] for number in range(6)]
    before.append({"event": "assignment_written", "t_ns": 0, "changes": changes, "replicas": replicas})
    events = [*before, *golden("kill_controller")]
    report = tmp_path / "report.html"
    report.write_text(page_with("default", [Recording(events)]))
    page.set_viewport_size({"width": 1280, "height": 720})
    page.emulate_media(reduced_motion="reduce")
    page.goto(report.as_uri())
    page.keyboard.press("f")
    page.keyboard.press("q")
    page.evaluate("scheduler.watch('f1')")
    expect(page.locator("#predict-title")).to_have_text("Broker 1 is killed. What will happen?")
    page.get_by_role("button", name="nobody").click()
    page.get_by_role("button", name="Show it").click()
    places, titles = set(), []
    while not page.locator("#predict").is_visible():
        titles.append(page.locator("#title").inner_text())
        places.add(tuple(page.evaluate(PLACES)))
        page.keyboard.press("ArrowRight")
    assert (titles[0], len(titles), len(places)) == ("Broker 1 is killed.", 16, 1)
    assert page.evaluate("document.documentElement.scrollHeight") == 720
    expect(page.locator("#detail")).to_be_visible()
    moved = page.evaluate("[...player.moved]")
    assert moved
    for name in moved:
        expect(page.get_by_role("rowheader", name=f"{name} epoch")).to_be_in_viewport(ratio=1)
    expect(page.locator("#predict .failed strong")).to_have_text("the operating system")  # the right answer stands out


@pytest.mark.long
def test_the_page_survives_a_reload_and_a_restart_of_the_server(page: Any, dashboard: Dashboard) -> None:
    from playwright.sync_api import expect

    dashboard.cluster.call("restart", targets="2")
    page.emulate_media(reduced_motion="reduce")  # no replay begins by itself
    page.goto(dashboard.url)
    page.get_by_role("button", name="Pause broker 1").click()
    expect(page.locator("th.paused")).to_be_visible()
    page.reload()  # in the middle of the failover
    expect(page.locator("#title")).to_have_text("Every partition has a leader.")
    expect(page.locator("#detail")).to_contain_text("Broker 1 is paused")
    expect(page.locator("#znodes .gone")).to_have_count(1)
    page.get_by_role("button", name="pause broker 1").click()  # in the list of faults, once its records are checked
    expect(page.locator("th.paused .state")).to_have_text("1.5 s left")  # its session begins to run down
    page.keyboard.press("Escape")

    dashboard.stop()
    expect(page.locator("#title")).to_have_text("The dashboard does not answer.")
    dashboard.cluster.call("resume", targets="1")
    dashboard.start()
    expect(page.locator("#title")).to_have_text("Every partition is served.")

    # The state that the page computed from events must match the znodes.
    shown = page.evaluate("present.values")
    found = dashboard.cluster.call("status")
    assert shown["controller"] == {"broker": found["controller"]["id"], "epoch": found["controller"]["epoch"]}
    for row in found["topics"][0]["partitions"]:
        partition = shown[f"partition demo/{row['partition']}"]
        assert (partition["leader"], partition["epoch"]) == (row["leader"], row["leader_epoch"])
        assert partition["replicas"] == sorted(row["replicas"])


def test_a_long_list_of_problems_scrolls_and_leaves_the_panels_in_the_window(page: Any, dashboard: Dashboard) -> None:
    page.set_viewport_size({"width": 1280, "height": 720})
    page.goto(dashboard.url)
    page.get_by_text("No client writes or reads.").wait_for()
    problems = [f"clients cannot write to demo/{number} until the network is healed" for number in range(40)]
    draw = f"""(more) => {{
      drawHeadline({{ title: "A title that is far too long for one line. ".repeat(4), detail: "And 40 more.", more }});
      return [({CUT})(), at("more").textContent];
    }}"""  # in one call, so that the next status cannot replace the headline
    assert page.evaluate(draw, problems) == [[], "; ".join(problems)]
