"""The number of random histories that a test runs: a few by default, and more with the variable HISTORIES."""

import os

from hypothesis import settings


def seeds(default_count: int) -> range:
    """Return the seeds to run: `range(default_count)`, or `range(100, 200)` with HISTORIES=100:200."""
    first, _, last = os.environ.get("HISTORIES", f"0:{default_count}").partition(":")
    return range(int(first), int(last))


def examples(default_count: int, *, steps: int = 50) -> settings:
    """Return Hypothesis settings for `default_count` examples, or for as many as HISTORIES has seeds."""
    return settings(max_examples=len(seeds(default_count)), stateful_step_count=steps)
