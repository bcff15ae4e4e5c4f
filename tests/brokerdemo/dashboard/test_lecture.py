"""Runs the 90-minute class of docs/teaching.md as written, in front of one open page on a 1280x720 projector.

A screenshot of every step is left in the test's temporary directory.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from brokerdemo.common.errors import Code
from tests.brokerdemo.dashboard.conftest import cut_texts

PAGE = Path(__file__).parents[3] / "docs" / "teaching.md"
SERVED = "Every partition is served."


class Lecture:
    """The lecturer's terminal and projector."""

    def __init__(self, page, folder):
        plan = PAGE.read_text().partition("\n## A 90-minute class\n")[2].partition("\n## ")[0]
        self.commands = re.findall(r"^    (\S.*)", plan, re.MULTILINE)
        self.page, self._folder, self._screenshots = page, folder, 0
        (folder / "brokerdemo.toml").write_text('[up]\nbase-port = "auto"\n')
        self._environment = {name: value for name, value in os.environ.items() if "DISPLAY" not in name}  # no browser
        self._environment |= {
            "BROKERDEMO_HOME": f"{folder}/home",
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        }

    def shell(self, command):
        options = {"cwd": self._folder, "env": self._environment, "stdin": subprocess.DEVNULL, "text": True}
        return subprocess.run(["sh", "-c", command], capture_output=True, **options)

    def type(self, verb):
        """Run the next command of the plan, which must contain `verb`, and return its output."""
        command = self.commands.pop(0)
        assert verb in command
        done = self.shell(command)
        assert done.returncode == (Code.THRESHOLD if "# fails" in command else Code.OK), (
            command,
            done.stdout,
            done.stderr,
        )
        return done.stdout + done.stderr

    def sees(self, title, detail=""):
        """Wait, without a key press, until the page shows this caption. Check that nothing is cut."""
        shown = """([title, detail]) =>
            new RegExp(title).test(at("title").textContent) && at("detail").textContent.includes(detail)"""
        self.page.wait_for_function(shown, arg=[title, detail], timeout=90_000)
        assert cut_texts(self.page) == []
        self._screenshots += 1
        self.page.screenshot(path=self._folder / f"step{self._screenshots:02}.png")

    def captions(self):
        return self.page.evaluate("player.captioned.map((step) => step.title + step.detail).join()")


@pytest.fixture
def lecture(page, tmp_path):
    page.set_viewport_size({"width": 1280, "height": 720})
    lecture = Lecture(page, tmp_path)
    yield lecture
    lecture.shell("brokerdemo down --force")


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_projector_shows_what_the_plan_promises(lecture, page, tmp_path):
    lecture.type("sheet")
    assert re.findall(r"<h2>(\d+)", (tmp_path / "questions.html").read_text()) == ["1", "2", "7"]

    # Minute 10: only the session timeout detects a crash.
    page.goto(re.search(r"http://\S+", lecture.type("--no-certificates"))[0])
    lecture.sees(SERVED)
    page.keyboard.press("f")
    lecture.sees(SERVED)
    assert "is gone: session timeout" in lecture.type("kill")
    lecture.sees(r"Broker \d exits.", "one session timeout after its last heartbeat")
    assert "proves" not in lecture.captions()
    lecture.sees("The prober's write is acknowledged after")
    lecture.sees(r"^0 of \d+ acknowledged records lost", "Longest wait")
    lecture.sees("Every partition has a leader.", "is dead")  # the finished replay has closed

    # Minute 20: a hang, and the return of the old leader.
    assert "is gone: session timeout" in lecture.type("pause")
    lecture.sees(r"Broker \d is paused.", "sends no heartbeats")
    lecture.sees("Every partition")
    page.keyboard.press("s")
    lecture.sees(r"Broker \d resumes.", "does not know what has happened")
    page.keyboard.press(" ")  # the lecturer stops the replay, and leaves it open

    # Minute 30: a new cluster, with death certificates.
    lecture.type("down")
    lecture.sees("The dashboard has ended with its cluster.")
    lecture.type("up")
    assert "is gone: the process exited" in lecture.type("kill")
    lecture.sees(r"Broker \d exits.", "the kernel proves the death")
    lecture.sees("The prober's write is acknowledged after")

    # Minute 35: the old leader truncates its log.
    page.keyboard.press("Escape")
    page.get_by_role("combobox", name="acks").select_option("1")
    page.get_by_role("button", name="Start traffic").click()
    lecture.type("restart")
    lecture.type("cut")
    lecture.sees(r"records of demo/0.* are acknowledged, but only on broker \d", "before its followers have it")
    page.locator("#harm").get_by_text("acknowledged records of demo/0").wait_for(timeout=90_000)

    # Minute 45: the exercise runs in the terminal.
    lecture.type("exercise 7")
    assert "FAILED" in lecture.type("exercise check")

    # Minute 65: two leaders.
    lecture.type("down")
    assert "warning: --unsafe" in lecture.type("--unsafe")
    lecture.sees(SERVED)
    assert "records can be lost" in page.locator("#unsafe").inner_text()
    assert re.search(r"acks=1: [1-9]\d* of", lecture.type("--acks 1"))
    lecture.sees("demo/0 has two leaders", "believes that it leads")
    assert page.locator("tbody .token.stale").count() > 0
    page.locator("#harm").get_by_text(re.compile(r"[1-9].* lost \(acks=1")).wait_for(timeout=90_000)
    assert re.search(r"acks=all: 0 of [1-9]", lecture.type("--acks all"))
    lecture.sees(r"Broker \d is")
    lecture.type("down")
    lecture.sees("The dashboard has ended with its cluster.")
    assert lecture.commands == []
