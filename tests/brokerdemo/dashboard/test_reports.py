"""What a report of several runs opens on, and how it shares the window with its summary."""

import pytest

from brokerdemo.dashboard.recording import Recording, page_with
from tests.brokerdemo.observe.recorded import Log, killed_leader


@pytest.fixture
def report(page, tmp_path):
    """Open a report of runs 4 and 7, with a summary as high as the window. The failover of run 7 never ends."""
    unfinished = Log()
    unfinished.inject(0, "kill", 2)
    recordings = [Recording(log.events) for log in (killed_leader(), unfinished)]
    summary = '<section id="summary" style="height: 800px; flex: none">A table and a picture</section>'
    (tmp_path / "report.html").write_text(page_with("", recordings, runs=[4, 7], fault="f1", run=7, preface=summary))
    page.set_viewport_size({"width": 1280, "height": 800})
    page.emulate_media(reduced_motion="reduce")
    page.goto((tmp_path / "report.html").as_uri())
    return page


@pytest.mark.long
def test_a_report_opens_on_the_given_run_and_its_projector_view_has_only_the_replay(report):
    assert report.locator("#title").inner_text() == "Broker 2 is killed."
    report.keyboard.press("f")
    assert report.locator("#stage").bounding_box()["height"] > 500
    report.keyboard.press("f")
    assert report.locator("#summary").is_visible()
