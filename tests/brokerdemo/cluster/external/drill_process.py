"""Helpers for tests that run a drill as a process of its own."""

import pytest

HOLDS_A_BROKER_DOWN = """
import os, sys, trio
from brokerdemo.scenario import scenario

@scenario(brokers=3, topics={"mine": (1, 3)})
async def drill(cluster):
    await cluster.kill(2)
    print("supervisor", (await cluster._client.call("ping"))["pid"], flush=True)
    await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True)
"""


def as_words(options: dict[str, str]) -> list[str]:
    return [word for name, value in options.items() for word in (f"--{name}", value)]


def read_until(process, beginning):
    """Return the lines of a process up to the first one with this beginning."""
    lines = []
    for line in process.stdout:
        lines.append(line.strip())
        if lines[-1].startswith(beginning):
            return lines
    pytest.fail("\n".join(lines))
