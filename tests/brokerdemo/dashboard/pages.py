"""Open the dashboard with invented clusters, and check its accessibility."""

import json
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from brokerdemo.dashboard.live_view import LiveView
from brokerdemo.dashboard.recording import PAGE, Recording, page_with
from brokerdemo.dashboard.sample_values import SampleValues
from tests.brokerdemo.dashboard.inputs import status
from tests.brokerdemo.observe.recorded import START_MS, Log, t_ns

ARROWS = """() => [...document.querySelectorAll(".arrow")].map((arrow) => {
  const { left, right } = arrow.getBoundingClientRect();
  const brokerAt = (x) => [...brokers.heads.values()].find(({ head }) => x < head.getBoundingClientRect().right).id;
  return [arrow.textContent, ...(arrow.matches(".rightwards") ? [left, right] : [right, left]).map(brokerAt)];
})"""
HEAR = """(message) => {
  clearTimeout(live.timer);
  drawConnection(true);
  heard(JSON.parse(message));
  if (!player.open) showLive();
}"""


def seek(page, ms):
    page.evaluate("(ms) => player.seek(player.replay.steps.findLast((step) => step.ms <= ms).at_s)", ms)


def texts(page, selector):
    return page.locator(selector).all_inner_texts()


class LivePage(Log):
    """An invented cluster with the live page on a projector, whose clock only the test advances.

    The test stands in for the server: `show` sends what the feed would, and `commands` has those of the buttons.
    """

    def __init__(self, page: Any, **cluster: Any) -> None:
        super().__init__(**cluster)
        self.page, self.commands = page, []
        self.view = LiveView(self.events)
        self.view.status = status()
        page.set_viewport_size({"width": 1280, "height": 720})
        page.clock.install(time=0)
        page.clock.pause_at(1)
        page.add_init_script("window.EventSource = class { close() {} }")
        page.route("http://127.0.0.1/**", self._respond)
        page.goto("http://127.0.0.1/#t=token")
        page.keyboard.press("f")
        self.show(-100)

    def _respond(self, route: Any) -> None:
        path = urlsplit(route.request.url).path.removeprefix("/")
        if path == "commands":
            self.commands.append((route.request.post_data_json["verb"], route.request.post_data_json["target"]))
            route.fulfill(json={})
        elif path.startswith("replays/"):
            route.fulfill(json=self.view.recording.replay(path.removeprefix("replays/")))
        else:
            route.fulfill(path=PAGE / (path or "index.html"))

    def show(self, ms: float, polled: dict[str, Any] | None = None) -> str:
        """Send the page its values at `ms`, after the new events and a `polled` sample. Return its title."""
        for event in self.events[self.view.recording.last_seq :]:
            self.view.apply(event)
        if polled is not None:
            self.view.add_sample({"demo_clients": {}} | polled, t_ns(ms), t_ns(ms))
        message = {"values": self.view.values | self.view.summary(t_ns(ms)), "now_ms": START_MS + ms}
        self.page.evaluate(HEAR, json.dumps(message))
        return self.page.locator("#title").inner_text()

    def violations(self) -> list[str]:
        """Return the accessibility violations in both colour schemes. The clock runs meanwhile, for axe's timers."""
        self.page.clock.resume()
        violations = [*serious(self.page, "light"), *serious(self.page, "dark")]
        self.page.clock.pause_at(self.page.evaluate("Date.now()") / 1_000 + 60)
        return violations

    def play_until(self, condition: str) -> list[str]:
        """Advance the clock until a condition in JavaScript holds, and return the titles on the way."""
        titles: dict[str, None] = {}
        for _ in range(1_000):
            titles[self.page.locator("#title").inner_text()] = None
            if self.page.evaluate(condition):
                return list(titles)
            self.page.clock.fast_forward(200)
        raise AssertionError(f"not {condition} after {list(titles)}")


def draw(page: Any, log: Log, folder: Path) -> None:
    """Open a report of an invented cluster at the last step of its first replay."""
    (folder / "report.html").write_text(page_with("test", [Recording(log.events)], fault="f1"))
    page.emulate_media(reduced_motion="reduce")
    page.goto((folder / "report.html").as_uri())
    page.locator("#clock").wait_for()
    page.evaluate("player.seek(player.endS)")


def draw_shop(page: Any, folder: Path, **fields: Any) -> None:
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
    page.evaluate("scheduler.interrupt()")
    send(page, producer("shop", **fields) | {"log t/0 1": [0, 5, 5, []], "log u/0 4": [0, 5, 5, []]})


def producer(name: str, **fields: Any) -> dict[str, Any]:
    """Return the page's value for a producer that writes to t/0 and u/0."""
    usual = {"records_per_s": 5, "errors": {"NOT_ENOUGH_REPLICAS": 3}, "acks": "1", "partitions": ["t/0", "u/0"]}
    producers = {name: usual | {"longest_gap": None} | fields}
    return SampleValues().replace({"logs": [], "groups": {}, "producers": producers}, 0)


def send(page: Any, changes: dict[str, Any]) -> None:
    """Apply changes as if the server had sent them, and draw the live view."""
    page.evaluate("(changes) => (heard({ changes, now_ms: 0 }), drawPresent())", changes)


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
