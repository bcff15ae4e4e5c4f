"""The lines that the plugin adds to the end of pytest's output, also from xdist workers."""

import sys
from collections.abc import Generator
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import pytest

from brokerdemo.common.visible_text import visible_lines

_LINES = pytest.StashKey[list[str]]()
_INTERRUPTED = pytest.StashKey[bool]()
_OF_WORKER = "brokerdemo_summary"

QUICK_FAILOVERS = (
    "brokerdemo: tests have killed or paused brokers, which Apache Kafka takes about 9 s to replace, much longer than "
    "here; to test that, pass --brokers-like-kafka (brokers_like_kafka = false hides this line)"
)


def add(config: pytest.Config, *lines: str) -> None:
    """Add lines to the summary. A repeated line is shown once."""
    config.stash.setdefault(_LINES, []).extend(map(visible_lines, lines))
    getattr(config, "workeroutput", {})[_OF_WORKER] = config.stash[_LINES]


def warn_now(config: pytest.Config, text: str) -> None:
    """Print a warning while the user can still interrupt the run, and repeat it in the summary.

    Pytest would show a Python warning only at the end, and `-W error` would fail a test because of it.
    """
    line = f"warning: {visible_lines(text)}"
    if line not in config.stash.get(_LINES, []):
        add(config, line)
        with uncaptured(config):
            print(f"\n{line}", file=sys.stderr, flush=True)


def fail_teardown(config: pytest.Config, text: str) -> None:
    """Fail a teardown. After Ctrl-C, print a warning instead, because pytest would crash and skip its summary."""
    if not config.stash.get(_INTERRUPTED, False):
        raise pytest.fail.Exception(text, pytrace=False) from None
    warn_now(config, text)


def uncaptured(config: pytest.Config) -> AbstractContextManager[object]:
    """Return a context manager in which output goes to the terminal."""
    capture: Any = config.pluginmanager.get_plugin("capturemanager")
    return capture.global_and_fixture_disabled() if capture else nullcontext()


def kept(name: str) -> str:
    """Return the line about a cluster that `--brokers-keep` leaves running."""
    return f"kept: brokerdemo status --cluster {name}; to stop it: brokerdemo down --cluster {name}"


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session) -> Generator[None, object, object]:
    try:
        return (yield)
    except KeyboardInterrupt:
        session.config.stash[_INTERRUPTED] = True
        raise


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """Collect the lines of an xdist worker. A crashed worker has no output."""
    add(node.config, *getattr(node, "workeroutput", {}).get(_OF_WORKER, ()))


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    lines = config.stash.get(_LINES, [])
    for line in dict.fromkeys(lines):
        terminalreporter.write_line(line)
