"""How the page draws invented and recorded events, in a real browser and without a cluster."""

from pathlib import Path
from typing import Any

import pytest

from brokerdemo.dashboard.recording import Recording, page_with
from tests.brokerdemo.dashboard.conftest import cut_texts
from tests.brokerdemo.dashboard.inputs import golden
from tests.brokerdemo.dashboard.pages import draw, draw_shop, producer, send, texts
from tests.brokerdemo.observe.recorded import Log, waited


@pytest.mark.long
def test_a_report_lists_skipped_thresholds_last(page: Any, tmp_path: Path) -> None:
    outcomes = [{"passed": None, "skipped": True}, {"passed": True}, {"passed": False}]
    rows = [{"metric": "m", "expr": "max < 5", "shown": "7.25 ms", "note": "why", **outcome} for outcome in outcomes]
    (tmp_path / "report.html").write_text(page_with("", [Recording()], status="failed", thresholds=rows))
    page.goto((tmp_path / "report.html").as_uri())
    assert page.locator("#verdict button b").all_inner_texts() == ["✗", "✓", "skipped"]
    assert page.locator("#verdict .skipped span").inner_text() == "7.25 ms"
    assert page.locator("#verdict button.failed").inner_text().endswith("(why)")


@pytest.mark.long
@pytest.mark.parametrize("external", [False, True])
def test_the_report_of_a_drill_has_no_teaching_controls(page: Any, tmp_path: Path, external: bool) -> None:
    (tmp_path / "report.html").write_text(page_with("", [Recording()], status="passed", external=external))
    page.goto((tmp_path / "report.html").as_uri())
    assert page.locator("#projector").is_visible() != external


@pytest.mark.long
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


@pytest.mark.long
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


GAP = {"fault": "f1", "partition": "t/0", "ms": 3_680}


@pytest.mark.long
def test_a_partition_whose_gap_goes_on_has_no_arrow(page: Any, tmp_path: Path) -> None:
    cell = page.locator("tr", has_text="t/0").locator("td.producer")
    draw_shop(page, tmp_path, **waited(GAP | {"is_ongoing": True}))
    assert cell.inner_text().split() == ["no", "ack", "for", "3.68", "s"]
    send(page, producer("shop", **waited(GAP)))
    assert cell.get_attribute("data-writes") == "flowing"
    send(page, producer("shop", **waited(GAP | {"partition": "u/0"}), ongoing_gaps={"t/0": 900}))
    assert "for 900 ms" in cell.inner_text()


@pytest.mark.long
def test_a_producer_that_has_stopped_does_not_label_the_column_of_one_that_writes(page: Any, tmp_path: Path) -> None:
    draw_shop(page, tmp_path)
    send(page, producer("old", records_per_s=0, acks="all"))
    assert page.locator("th.producer").inner_text().split() == ["shop", "acks=1", "5", "records/s"]


@pytest.mark.long
def test_the_line_stays_until_a_replay_begins_unless_the_class_predicts(page: Any, tmp_path: Path) -> None:
    draw_shop(page, tmp_path)
    page.evaluate("scheduler.state = { name: ANNOUNCED }; drawPresent()")
    assert "After pause broker 3" in page.locator("#answers").inner_text()
    page.evaluate("predict.isOn = true; drawPresent()")
    assert page.locator("#answers").inner_text() == ""


@pytest.mark.long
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


@pytest.mark.long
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


PLACES = """() => ["#stage", "#brokers thead", "#brokers tbody tr:last-child", "#track", "#controls"].map((part) => {
  const { left, top, width, height } = document.querySelector(part).getBoundingClientRect();
  return [left, top, width, height].map(Math.round).join(" ");
})"""


@pytest.mark.long
def test_a_projector_shows_a_whole_replay_on_one_screen_and_nothing_jumps(page: Any, tmp_path: Path) -> None:
    """Step through a replay in the projector view, from the questions of "Predict first" to their answers."""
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
    assert titles[0] == "Broker 1 is killed."
    assert len(titles) == 14
    assert len(places) == 1
    assert page.evaluate("document.documentElement.scrollHeight") == 720
    expect(page.locator("#detail")).to_be_visible()
    moved = page.evaluate("[...player.moved]")
    assert moved
    for name in moved:
        expect(page.get_by_role("rowheader", name=f"{name} epoch")).to_be_in_viewport(ratio=1)
    expect(page.locator("#predict .failed strong")).to_have_text("the operating system")  # the right answer stands out


@pytest.mark.long
def test_a_restart_has_its_answers_and_a_row_for_each_broker(page: Any, tmp_path: Path) -> None:
    log = Log()
    recording, known = Recording(log.events), len(log.events)
    log.add(0, "stop_began", stop="s1", action="restart", brokers=[1], counts_acks=True)
    log.add(0, "broker_stopping", 1)
    log.elect(20, 2, [2, 3])
    log.add(40, "records_lost", records=[{"partition": "t/0", "first": 5, "last": 6, "is_exact": True, "acks": ["1"]}])
    log.add(300, "process_exited", process="broker 1", broker=1, pid=log.model.state.broker(1).pid, certainty="proven")
    log.start(399, 1)
    for event in log.events[known:]:
        recording.apply(event)
    (tmp_path / "report.html").write_text(page_with("", [recording]))
    page.goto((tmp_path / "report.html").as_uri())
    assert texts(page, "#stop td") == ["1", "restart", "300 ms", "400 ms", "not seen", "t offline for 30.0 ms"]
    assert page.locator("#stop > div").evaluate("box => box.scrollWidth <= box.clientWidth")
    assert "After restart broker 1 (s1): 2 acknowledged records" in page.locator("#answers").inner_text()
    assert page.locator("#harm").is_visible()
