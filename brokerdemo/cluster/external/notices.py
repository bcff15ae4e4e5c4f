"""What a run on an external cluster tells the user while it runs: its steps, and its warnings."""

import sys
from contextlib import suppress

import trio

from brokerdemo.cluster.external.guards import Harm
from brokerdemo.common.visible_text import visible_lines

REPORT_AFTER_S = 1.0
INTERRUPTED = "interrupted; restoring the cluster"


def say(text: str) -> None:
    """Print a line on the user's terminal now."""
    with suppress(OSError):  # a closed terminal must not keep the cluster from being restored
        print(visible_lines(text), file=sys.stderr, flush=True)


class WaitNotice:
    """Says what one wait is waiting for, once it has lasted `REPORT_AFTER_S`."""

    def __init__(self) -> None:
        self._report_at_s = trio.current_time() + REPORT_AFTER_S
        self._reported = ""

    def waiting_for(self, what: str) -> None:
        if what and what != self._reported and trio.current_time() >= self._report_at_s:
            self._reported = what
            say(f"waiting for {what}")


class Warnings:
    """The warnings of a run, which its report repeats."""

    def __init__(self) -> None:
        self._harm: dict[str, Harm] = {}

    def add(self, sentence: str, harm: Harm = Harm.NONE) -> None:
        """Print a warning now, unless it has been printed before."""
        if sentence not in self._harm:
            self._harm[sentence] = harm
            say(f"warning: {sentence}")

    def worst_first(self, at_least: Harm = Harm.NONE) -> list[str]:
        """Return the warnings that announce at least this harm."""
        sentences = [sentence for sentence, harm in self._harm.items() if harm >= at_least]
        return sorted(sentences, key=lambda sentence: -self._harm[sentence])
