"""Golden transcripts of elections and failovers: every message, write and decision of a deterministic ensemble.

In the files under `transcripts/`, a line that starts with `>` is a command, and the lines below it show what happens
next. After changing the protocol, run `TRANSCRIPTS=write pytest tests/coordination/zab/test_transcripts.py` to
regenerate them, and review the diff.
"""

import os
from pathlib import Path

import pytest

from tests.coordination.zab.scripted_ensemble import Ensemble

FILES = sorted((Path(__file__).parent / "transcripts").glob("*.txt"))


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_transcript(file: Path) -> None:
    ensemble, lines = Ensemble(), []
    for line in file.read_text().splitlines():
        if line.startswith(("#", ">")) or not line:
            lines.append(line)
        if line.startswith(">"):
            lines += ensemble.command(line[1:])
    text = "\n".join(lines) + "\n"
    if os.environ.get("TRANSCRIPTS") == "write":
        file.write_text(text)
    assert text == file.read_text()
