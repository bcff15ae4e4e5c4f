"""Open the dashboard with invented clusters, and check its accessibility."""

from pathlib import Path
from typing import Any

from brokerdemo.dashboard.recording import Recording, page_with
from tests.brokerdemo.observe.recorded import Log


def draw(page: Any, log: Log, folder: Path) -> None:
    """Open a report of an invented cluster at the last step of its first replay."""
    (folder / "report.html").write_text(page_with("test", [Recording(log.events)], fault="f1"))
    page.emulate_media(reduced_motion="reduce")
    page.goto((folder / "report.html").as_uri())
    page.locator("#clock").wait_for()
    page.evaluate("player.seek(player.endS)")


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
