"""Makes the pictures of the dashboard in these pages: `make pictures`. Needs Debian's package chromium.

Two real faults are recorded: the death of a controller, and that of the leader of five coordination servers. The page
is photographed while leadership moves, and while the servers vote.
"""

import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

from playwright.sync_api import sync_playwright

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.dashboard.recording import Recording, page_with
from brokerdemo.harness.fresh_cluster import fresh_cluster

DOCS = Path(__file__).parent
WARM_S = 3.0  # the first writes after a start are slow
SIZE = {"width": 1280, "height": 1085}
PROJECTOR = {"width": 1280, "height": 720}


def record(home: str, target: str, coordination: int) -> Path:
    """Kill a process of a new cluster; the report."""
    os.environ["BROKERDEMO_HOME"] = home
    with fresh_cluster(UpOptions(base_port=0, load_per_s=100, coordination=coordination)) as name:
        cluster = ControlClient.find(name)
        cluster.call("await", event={"event": "first_ack"}, since=0)
        time.sleep(WARM_S)
        cluster.call("kill", targets=target)
        events = state_dir.recorded_events(state_dir.layout(name))
    report = Path(home) / f"{target}.html"
    report.write_text(page_with(name, [Recording(events)]), encoding="utf-8")
    return report


def main() -> None:
    chromium = shutil.which("chromium")
    if chromium is None:
        sys.exit("there is no browser: apt install chromium")
    with tempfile.TemporaryDirectory() as home, sync_playwright() as playwright:
        controller, election = record(home, "controller", 1), record(home, "coordination-leader", 5)
        browser = playwright.chromium.launch(
            executable_path=chromium, args=["--no-sandbox"] if os.getuid() == 0 else []
        )
        for theme in ("light", "dark"):
            page = browser.new_page(viewport=SIZE, color_scheme=theme, reduced_motion="reduce")
            page.goto(controller.as_uri())
            while page.locator("#title").inner_text() != "The first record is acknowledged.":
                page.keyboard.press("ArrowRight")
            page.screenshot(path=DOCS / f"dashboard-{theme}.png")
        page = browser.new_page(viewport=PROJECTOR, color_scheme="light", reduced_motion="reduce")
        page.goto(election.as_uri())
        page.keyboard.press("f")
        page.evaluate("player.seek(player.captioned.find((step) => step.event === 'coordination_leading').at_s)")
        page.keyboard.press("ArrowLeft")  # to the last vote
        page.screenshot(path=DOCS / "election.png")
        browser.close()


if __name__ == "__main__":
    main()
