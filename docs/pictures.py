"""Take the README's and the dashboard's pictures: `make pictures`. Needs Chromium and an idle machine.

Two kinds of faults are recorded: the death of the controller, and the death of the leader of five coordination servers.
The controller is killed in several clusters, and the run with the median recovery time is drawn. The dashboard
shows the median of three more runs, with the demo clients, and so does the animation.
"""

import io
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from PIL import Image
from playwright.sync_api import Page, sync_playwright

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.dashboard.recording import Recording, page_with
from brokerdemo.observe.timeline import summary_of
from brokerdemo.observe.waterfall import draw
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster

DOCS = Path(__file__).parent
RUNS = 5
WARM_S = 3.0  # the first writes after a start are slow
TRAFFIC_S = 8.0
OUTCOME_S = 2.0  # for the samples that show the producer's gap
SIZE = {"width": 1280, "height": 720}
README_SIZE = {"width": 1280, "height": 650}  # as high as the panels' content
ANIMATION_MAX_BYTES = 1_000_000
CAPTION_MS, MOTION_MS, FRAME_MS = 1_700, 700, 100
BEFORE_THE_FAULT = """() => {
  drawCluster(player.replay.before, player.replay.t0_ms);
  drawHeadline({ title: `Broker ${player.replay.before.controller.broker} is the controller.` });
}"""
FAILOVER_TIMES = """() => {
  const last = player.captioned.findLastIndex((step) => step.event === "leader_started");
  const steps = player.captioned.slice(0, last + 1).filter((step) => step.label || step.event === "assignment_written");
  return [...steps.map((step) => step.at_s), player.endS];
}"""
FREEZE_MOTION = "(ms) => document.getAnimations().forEach((motion) => (motion.pause(), (motion.currentTime = ms)))"


class Run(NamedTuple):
    """One recorded fault."""

    serving_ms: float
    svg: str
    page: Path


def record(home: str, target: str, coordination: int, *, traffic: bool = False) -> Run:
    """Start a cluster, kill `target`, and return the drawings of the recovery."""
    os.environ["BROKERDEMO_HOME"] = home
    with fresh_cluster(UpOptions(base_port=0, load_per_s=100, coordination=coordination)) as name:
        cluster = ControlClient.find(name)
        cluster.call("await", event={"event": "first_ack"}, since=0)
        if traffic:
            cluster.call("traffic", action="start", target="all")
            time.sleep(TRAFFIC_S)
            cluster.call("sample")  # a producer's rate needs two samples
        time.sleep(WARM_S)
        cluster.call("kill", targets=target)
        time.sleep(OUTCOME_S if traffic else 0)
        fault = cluster.call("timeline", fault="last")
        events = state_dir.recorded_events(state_dir.layout(name))
    page = Path(tempfile.mkdtemp(dir=home)) / "report.html"
    page.write_text(page_with(name, [Recording(events)]), encoding="utf-8")
    return Run(fault["stages_ms"]["serving"], draw(summary_of([fault])), page)


def animate(page: Page, path: Path) -> None:
    """Write the failover in the page's replay as a GIF. The frames do not depend on the speed of the machine."""
    frames: list[Image.Image] = []
    durations_ms: list[int] = []

    def add_frame(duration_ms: int) -> None:
        frames.append(Image.open(io.BytesIO(page.screenshot())).convert("RGB"))
        durations_ms.append(duration_ms)

    page.evaluate("player.stop(); player.seek(0)")
    page.keyboard.press("f")
    page.evaluate(BEFORE_THE_FAULT)
    add_frame(CAPTION_MS)
    for at_s in page.evaluate(FAILOVER_TIMES):
        page.evaluate(f"player.redraw({at_s}); ({FREEZE_MOTION})(0)")
        for ms in range(0, MOTION_MS, FRAME_MS):
            page.evaluate(FREEZE_MOTION, ms)
            add_frame(FRAME_MS)
        page.evaluate("document.getAnimations().forEach((motion) => motion.finish())")
        add_frame(CAPTION_MS - MOTION_MS)
    durations_ms[-1] += CAPTION_MS
    # With one palette, a frame stores only the pixels that have changed. The frame of the kill has every colour.
    palette = frames[1].quantize(255, Image.Quantize.MAXCOVERAGE)
    first, *others = (frame.quantize(palette=palette, dither=Image.Dither.NONE) for frame in frames)
    first.save(path, save_all=True, append_images=others, duration=durations_ms, loop=0, optimize=True)
    if path.stat().st_size > ANIMATION_MAX_BYTES:
        sys.exit(f"{path} is larger than {ANIMATION_MAX_BYTES} bytes; use fewer frames")


def main() -> None:
    chromium = shutil.which("chromium")
    if chromium is None:
        sys.exit("Chromium was not found; install it with: apt install chromium")
    with tempfile.TemporaryDirectory() as home, sync_playwright() as playwright:
        controller = sorted(record(home, "controller", 1) for _ in range(RUNS))[RUNS // 2]
        (DOCS / "failover.svg").write_text(controller.svg, encoding="utf-8")
        with_traffic = sorted(record(home, "controller", 1, traffic=True) for _ in range(3))[1]
        election = record(home, "coordination-leader", 5)
        browser = playwright.chromium.launch(
            executable_path=chromium, args=["--no-sandbox"] if os.getuid() == 0 else []
        )
        for theme in ("light", "dark"):
            page = browser.new_page(viewport=README_SIZE, color_scheme=theme, reduced_motion="reduce")
            page.goto(with_traffic.page.as_uri())
            page.evaluate("player.seek(player.captioned.findLast((step) => step.event === 'leader_started').at_s)")
            page.screenshot(path=DOCS / f"dashboard-{theme}.png")
        page = browser.new_page(viewport=SIZE, color_scheme="light", reduced_motion="reduce")
        page.goto(election.page.as_uri())
        page.keyboard.press("f")
        page.evaluate("player.seek(player.captioned.find((step) => step.event === 'coordination_leading').at_s)")
        page.keyboard.press("ArrowLeft")
        while page.evaluate("player.replay.steps[player.index].event") != "coordination_voted":
            page.keyboard.press("ArrowLeft")
        page.screenshot(path=DOCS / "election.png")
        page = browser.new_page(viewport=SIZE, color_scheme="light")
        page.goto(with_traffic.page.as_uri())
        animate(page, DOCS / "failover.gif")
        browser.close()


if __name__ == "__main__":
    main()
