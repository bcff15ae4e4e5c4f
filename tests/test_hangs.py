"""However a hang ends, its report has the stacks."""

import re

import pytest

from tests.brokerdemo.scenario.pytest_in_project import run

pytestmark = pytest.mark.processes

TESTS = """
import ctypes, subprocess, sys, threading, psutil, pytest
from tests import hangs

hangs.HANG_S = 0
pytestmark = pytest.mark.brokers(n=1)

@pytest.mark.timeout(0.5, method="thread", func_only=True)
def test_timeout(brokers):
    threading.Event().wait()

@pytest.mark.brokers(n=2)
def test_deadline(brokers):
    broker = psutil.Process(brokers.view().status["brokers"][1]["pid"])
    brokers.pause(2)
    brokers.until(lambda: broker.status() == psutil.STATUS_STOPPED)
    pytest.fail("nothing has happened")

def test_subprocess():
    program = "def stuck(): print(flush=True); __import__('time').sleep(600)\\nstuck()"
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as child:
        try:
            child.stdout.readline()
            child.communicate(timeout=0.01)
        finally:
            child.kill()

@pytest.fixture
def impatient():
    hangs.REPORT_S = 0.1

@pytest.mark.timeout(3, method="thread", func_only=True)
def test_gil(impatient):
    ctypes.PyDLL(None).sleep(600)
"""
BROKER = r"Its stderr is \S+/brokers/1/stderr\n.* in watch_clock\n"


@pytest.mark.parametrize(
    ("test", "stacks"),
    [
        pytest.param("test_timeout", rf" in test_timeout\n.*{BROKER}", marks=pytest.mark.long),
        ("test_deadline", rf"/brokers/2/stderr\nIt is PAUSED.*{BROKER}"),
        pytest.param("test_subprocess", r"line 1 in stuck\n", marks=pytest.mark.long),
        pytest.param("test_gil", r"line \d+ in test_gil\n", marks=pytest.mark.long),
    ],
    ids=["pytest-timeout", "own deadline", "subprocess", "GIL held"],
)
def test_a_hang_in_an_xdist_worker_is_reported_with_stacks(test, stacks, tmp_path):
    (tmp_path / "test_sample.py").write_text(TESTS)
    options = ["-p", "tests.hangs", "-p", "no:trio", "-n", "1", "--max-worker-restart", "0"]
    code, out = run(tmp_path, *options, f"test_sample.py::{test}", BROKERDEMO_HOME=str(tmp_path / "home"))
    assert code == pytest.ExitCode.TESTS_FAILED, out
    assert re.search(stacks, out, re.DOTALL), out
