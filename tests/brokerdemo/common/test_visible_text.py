"""Tests that control characters in untrusted text are escaped in every output: lines, tables, JSON and XML."""

import json
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.cli import screen
from brokerdemo.common.visible_text import visible_line, visible_lines
from brokerdemo.observe import event_line
from brokerdemo.scenario import exports, html_report, scenario
from brokerdemo.scenario.result import Result
from brokerdemo.scenario.run import Run, Trouble

EVIL = "a\x1b[2J\x1b[31m\r\nb\x7f\x9b1m\u202e\udcff\t"


def test_control_characters_are_shown_as_in_json() -> None:
    assert visible_line(EVIL) == r"a\u001b[2J\u001b[31m\u000d\nb\u007f\u009b1m\u202e\udcff\t"
    assert visible_lines("two\n\tlines\x1b") == "two\n\tlines\\u001b"
    assert visible_line("Grüße, 世界 ±🙂") == "Grüße, 世界 ±🙂"


@given(st.text(st.characters(exclude_categories=())))
def test_escaping_preserves_the_value_of_json(text: str) -> None:
    line = visible_line(json.dumps({"name": text}, ensure_ascii=False))
    assert json.loads(line) == json.loads(json.dumps({"name": text}))
    line.encode()


def test_an_event_and_a_row_are_one_line_each() -> None:
    event = {"seq": 1, "source": EVIL, "event": "broker_fenced", "broker": 1, "reason": EVIL}
    lines = [event_line.line(event), *screen.table(("GROUP", "STATE"), [(EVIL, "Stable")])]
    assert all(line.isprintable() for line in lines)


def test_output_keeps_only_its_own_colour_codes(capsys: pytest.CaptureFixture[str]) -> None:
    look = screen.Look(colour=True, unicode=True, width=80, quiet=False, interactive=False)
    screen.out(look.paint("dead", "bad") + " " + EVIL)
    assert capsys.readouterr().out == f"\x1b[1;31mdead\x1b[0m {visible_line(EVIL)}\n"


def test_the_files_of_a_failed_scenario_are_well_formed() -> None:
    @scenario(brokers=1)
    async def story(cluster: object) -> None:
        """An example scenario."""

    result = Result(story, 42, 1, Path("results"), {"load_before": 0.0})
    run = Run(1, 42, trouble=Trouble("assertion", "story", f"{EVIL} is not in sync\nbroker 2"))
    result.runs.append(run)
    result.finish()
    page = html_report.of_result(result)
    page.encode()
    failure = ElementTree.fromstring(exports.junit(result).encode()).find(".//failure")
    assert failure is not None
    assert str(failure.text).startswith(r"a\u001b[2J\u001b[31m")
    assert str(failure.text).endswith("is not in sync\nbroker 2")


@pytest.mark.processes
def test_a_line_of_a_log_is_one_line(tmp_path: Path) -> None:
    script = (
        "import sys; from brokerdemo.common import logs\n"
        "logs.set_up(process='broker 1', file=sys.argv[1]); logs.get().info('joined', client='a\\x1b[2J\\n\\x7fb')"
    )
    file = tmp_path / "log.ndjson"
    subprocess.run([sys.executable, "-c", script, file], check=True)
    (line,) = file.read_text().splitlines()
    assert line.isprintable()
    assert json.loads(line)["client"] == "a\x1b[2J\n\x7fb"
