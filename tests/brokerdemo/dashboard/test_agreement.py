"""After each of a series of random faults, the open page must agree with `brokerdemo status` and `timeline`.

Set DASHBOARD_SEED to reproduce a series, or to try another.
"""

import json
import os
import random
import re
import subprocess
import sys
import time

import pytest

from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.dashboard.replay import duration
from brokerdemo.harness.fresh_cluster import fresh_cluster
from tests.brokerdemo.dashboard.conftest import Dashboard, cut_texts

FAULTS = [
    "kill random --no-wait",
    "kill controller --no-wait",
    "kill random -s TERM --no-wait",
    "kill random --lose-disk --no-wait",
    "kill all --no-wait",
    "kill all --power-cut --no-wait",
    "kill coordination --no-wait",
    "pause leader --no-wait",
    "pause random --for 1200ms --no-wait",
    "cut leader",
    "cut leader clients",
    "slow random 30ms",
    "disk random full",
]
AGREES_WITHIN_S = 40


def brokerdemo(command):
    done = subprocess.run([sys.executable, "-m", "brokerdemo", *command.split()], capture_output=True, text=True)
    return done.stdout, done.stderr


def assert_health_agrees(page):
    table, complaints = brokerdemo("status --check")
    title = page.locator("#title").inner_text()
    shown = " ".join(page.locator("#detail, #more").all_text_contents()).lower()
    problems = [line.strip().lower() for line in complaints.splitlines()[1:-1]]
    assert [problem for problem in problems if problem not in shown] == []
    assert (title == "Every partition is served.") == (not problems), title
    offline = re.match(r"(\d+) of \d+ partitions (is|are) offline", title)
    assert (offline[1] if offline else "0") == re.search(r"offline (\d+)", table)[1], title
    controller = re.search(r"controller (\d+) \(", table)
    assert page.locator("th.controller b").all_inner_texts() == ([f"broker\n{controller[1]}"] if controller else [])


def assert_last_fault_agrees(page):
    report = json.loads(brokerdemo("timeline --json")[0])
    total_ms = max(filter(None, report["stages_ms"].values()), default=0)
    row = page.locator("#faults li").first.inner_text()
    assert report.get("damage", "").replace("power-cut", "power cut").replace("lose-disk", "lost disk") in row
    if report["recovered"]:
        assert (duration(total_ms) if total_ms else "no failover") in row
    else:
        assert re.search("not recovered|active", row)
    if lost := report["acked_lost"]:
        assert f"{lost} of {report['acked']} acknowledged records lost" in page.locator("#harm").inner_text()
    replay = page.evaluate("(fault) => live.replay(fault)", report["fault"])
    captions = " ".join(f"{step['title']} {step['detail']}" for step in replay["steps"])
    assert ("proves" in captions) == (report["certificate_ms"] is not None), captions
    assert (f"{lost} of" in captions and "are lost" in captions) if lost else "are lost" not in captions, captions
    assert set(re.findall(r"waited up to ([\d.]+ m?s)", captions)) <= {duration(report["unavailable_ms"] or 0)}


def assert_agrees_soon(page, command):
    """The cluster keeps changing after a fault, and the page follows with a delay. So repeat until both agree."""
    deadline = time.monotonic() + AGREES_WITHIN_S
    while True:
        try:
            assert_health_agrees(page)
            assert_last_fault_agrees(page)
            assert cut_texts(page) == []
            return
        except AssertionError as error:
            if time.monotonic() > deadline:
                error.add_note(f"after: brokerdemo {command}")
                raise


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("certificates", [True, False])
def test_the_page_agrees_with_status_and_timeline(certificates, page, tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))
    seed = int(os.environ.get("DASHBOARD_SEED", "1")) * 2 + certificates
    page.set_viewport_size({"width": 1280, "height": 720})
    page.emulate_media(reduced_motion="reduce")  # no replay begins by itself
    with fresh_cluster(UpOptions(base_port=0, load_per_s=50, certificates=certificates, seed=seed)):
        dashboard = Dashboard()
        try:
            page.goto(dashboard.url)
            for number, command in enumerate(random.Random(seed).sample(FAULTS, len(FAULTS))):
                assert "error" not in brokerdemo(command)[1]
                assert_agrees_soon(page, command)
                page.screenshot(path=tmp_path / f"fault{number:02}.png")
                brokerdemo("heal")
                brokerdemo("resume all")
                brokers = dashboard.cluster.call("status")["brokers"]
                if dead := [str(broker["id"]) for broker in brokers if broker["pid"] is None]:
                    brokerdemo(f"restart {','.join(dead)}")
                assert_agrees_soon(page, f"{command}, and its repair")
        finally:
            dashboard.stop()
