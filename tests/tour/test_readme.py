"""The README's examples, typed in order. Each must print what the README shows, apart from ids and times."""

import re
import shlex
from pathlib import Path

import pytest

from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.scenario import Code
from tests.docs.pages import PAGES, ROOT, blocks

pytestmark = pytest.mark.tour


def examples():
    """Yield each `brokerdemo` command in the README's console blocks, with the lines that follow it."""
    for block in blocks("README.md", "console"):
        for command, output in re.findall(r"^\$ brokerdemo (.*)\n((?:(?!\$ ).*\n)*)", block, re.MULTILINE):
            yield command, output.splitlines()


def shape(line):
    """Return a line without what differs between runs: bars, numbers, units, and the length of a list of partitions."""
    line = re.sub(r"[█▏]", "", line)
    line = re.sub(r"demo/\d(, demo/\d)*( and \d more)?", "PARTITIONS", line)
    line = re.sub(r"new leader.*", "new leaders", line)  # the controller leads one partition or two
    return " ".join(re.sub(r"\d[\d.]*( m?s\b)?", "N", line.replace("up to ", "")).split())


def test_the_examples_print_what_the_readme_shows(up, brokerdemo):
    assert "$(BIN)/brokerdemo up -n $(N)" in (ROOT / "Makefile").read_text()
    up("-n 5")
    # `up` does not wait for the prober. A kill before its start would have no row FIRST ACK.
    ControlClient.find().call("await", event={"event": "first_ack"}, since=0)
    (scenario,) = blocks("README.md")
    Path("failover.py").write_text(scenario.replace("max<1000", "max<20000"))  # for a busy machine
    typed = list(examples())
    assert len(typed) == PAGES["README.md"].count("\n$ brokerdemo ")
    for command, shown in typed:
        printed = [shape(line) for line in brokerdemo(command).lines]
        for line in shown:
            beginning = shape(line.partition("...")[0])
            assert any(other.startswith(beginning) for other in printed), (line, printed)

    Path("failover.py").write_text(scenario.replace("max<1000", "max<1"))
    assert "FAILED  failover" in brokerdemo("scenario run failover.py", exit_code=Code.THRESHOLD).out


def test_the_line_of_certify_is_the_one_that_its_guide_tests():
    (command,) = re.findall(r"`(brokerdemo certify .*?)`", PAGES["README.md"])
    assert f"\n    {command}\n" in PAGES["services.md"]
    assert shlex.split(command)[2] == "shop --bootstrap {bootstrap}"
