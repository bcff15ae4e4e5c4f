"""Tests that the HTML pages and SVG drawings that the project writes open in Chromium and show their content.

Each file is written by the command that a user would run. The pages of `explore` use the same template as those of
`exercise check`. The live dashboard and its Save link are tested in test_page.py.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.brokerdemo.scenario.pytest_in_project import PLAIN

FAILING_TESTS = """
import subprocess, sys
import pytest

pytestmark = pytest.mark.brokers(n=2, topics={})

def test_without_a_fault(brokers):
    assert False

def test_with_a_fault(brokers):
    brokers.kill(2)
    for option in ("--html=timeline.html", "--svg=timeline.svg"):
        subprocess.run([sys.executable, "-m", "brokerdemo", "--cluster", brokers.name, "timeline", option], check=True)
    assert False
"""

FAILING_SCENARIO = """
from brokerdemo.scenario import scenario

@scenario(brokers=2, thresholds={"recovery_ms": "max < 0.001"})
async def too_strict(cluster):
    await cluster.kill(2)
"""


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    """Return a directory with one generated file of each kind."""
    folder = tmp_path_factory.mktemp("pages")

    def run(*words, exit_code):
        environment = {**os.environ, "BROKERDEMO_HOME": str(folder / "home")}
        done = subprocess.run([sys.executable, "-m", *words], cwd=folder, env=environment, capture_output=True)
        assert done.returncode == exit_code, (done.stdout + done.stderr).decode()
        return done.stdout

    (folder / "test_shop.py").write_text(FAILING_TESTS)
    run("pytest", *PLAIN, "test_shop.py", exit_code=1)
    (folder / "too_strict.py").write_text(FAILING_SCENARIO)
    run("brokerdemo", "scenario", "run", "too_strict.py", "--repeat=1", "--out=scenario", exit_code=10)
    (folder / "sheet.html").write_bytes(run("brokerdemo", "exercise", "sheet", exit_code=0))
    (folder / "lock.py").write_text("async def exclusively(zk, buy):\n    await buy()\n")
    run("brokerdemo", "exercise", "check", "7", exit_code=10)
    run("brokerdemo", "scenario", "run", "too_strict.py", "--repeat=1", "--out=varied", "--vary=load=0,9", exit_code=10)
    return folder


TEXTS = {
    "brokers-report/*without_a_fault*/report.html": ["failed", "assert False", "the cluster was healthy"],
    "brokers-report/*with_a_fault*/report.html": ["assert False", "broker 2 was dead", "Replay them"],
    "brokers-report/*with_a_fault*/replay.html": ["Broker 2 is killed."],
    "scenario/report.html": ["failed", "recovery_ms max", "Broker 2 is killed."],
    "timeline.html": ["Broker 2 is killed."],
    "timeline.svg": ["DETECT", "fault f1"],
    "sheet.html": ["Answer"],
    "lock.check.html": ["The lock does not keep buyers apart."],
    "varied/report.html": ["too_strict", "missing", "never calls"],
}


@pytest.mark.long
def test_every_page_shows_its_content(page, written):
    page.emulate_media(reduced_motion="reduce")  # a replay stays at its first step
    for pattern, texts in TEXTS.items():
        (path,) = written.glob(pattern)
        assert_shows(page, path, texts)


@pytest.mark.long
def test_drawings_of_the_manual_show_their_text(page):
    drawings = sorted((Path(__file__).parents[3] / "docs").glob("*.svg"))
    assert drawings
    for path in drawings:
        assert_shows(page, path, [])
        assert page.locator("svg text").first.is_visible(), path


def assert_shows(page, path, texts):
    from playwright.sync_api import expect

    page.goto(path.as_uri())
    assert page.locator("parsererror").count() == 0, path  # Chromium shows malformed SVG up to the error
    assert page.evaluate("[...document.querySelectorAll('img')].every((image) => image.naturalWidth > 0)"), path
    for text in texts:
        expect(page.get_by_text(text).locator("visible=true").first, f"{text!r} in {path}").to_be_visible()
