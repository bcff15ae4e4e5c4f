"""The program of docs/certify.md goes through real faults; a version of it that skips records does not."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

PAGE = Path(__file__).parents[3] / "docs" / "certify.md"
FROM_THE_END = """
from confluent_kafka import OFFSET_END


def skip(consumer, partitions):
    for partition in partitions:
        partition.offset = OFFSET_END
    consumer.assign(partitions)


consumer.subscribe(["orders"], on_assign=skip)
"""


@pytest.fixture
def careful(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    found = re.search(r"```python\n(# billing\.py\n.*?)```", PAGE.read_text(), re.DOTALL)
    assert found is not None
    program = tmp_path / "billing.py"
    program.write_text(found[1])
    return program


def certify(program: Path, *options: str) -> tuple[int, dict[str, Any]]:
    done = subprocess.run(
        [sys.executable, "-m", "brokerdemo", "certify", f"{sys.executable} {program} {{bootstrap}}", "--json",
         "--topic", "orders:2", "--feed", "100/s", *options],
        stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=110, check=False,
    )  # fmt: skip
    assert done.stdout, done.stderr
    return done.returncode, json.loads(done.stdout)


def test_a_careful_program_survives(careful: Path) -> None:
    careful.write_text(careful.read_text() + 'print("billing ended")\n')
    code, found = certify(careful, "--fault", "stop_program", "--fault", "kill_leader")
    assert (code, found["survived"]) == (0, True), found
    stopped, killed = found["faults"]
    assert killed["read"] > 0
    assert killed["longest_wait_ms"] > 0
    assert stopped["exit_code"] == 0
    # At the end it was told to stop, too.
    assert (Path(found["directory"]) / "output.txt").read_text().count("billing ended") == 2


def test_a_program_that_skips_records_does_not(careful: Path) -> None:
    text = careful.read_text()
    careful.write_text(text.replace('consumer.subscribe(["orders"])\n', FROM_THE_END))
    assert careful.read_text() != text
    code, found = certify(careful, "--fault", "kill_program")
    assert (code, found["survived"]) == (10, False), found
    (restarted,) = found["faults"]
    assert restarted["skipped"] > 0
    assert any("do not seek to the end" in one["why"] for one in restarted["advice"])


def test_a_program_that_does_nothing_is_told_so(careful: Path) -> None:
    careful.write_text("print('no broker for me')\n")
    code, found = certify(careful, "--within", "10m")  # which it does not wait for
    assert code == 11
    assert "ended with exit code 0" in found["error"]["what"]
    assert found["error"]["why"] == "no broker for me"
