"""Builds the commands that a message suggests, so that they act on the same cluster as the command that was typed.

The command line sets `SELECTION` from its options, and sends it to the supervisor with each request. Call `suggest`
when the message is made: the result is plain text, and a constant would lack the user's options.
"""

import shlex
from contextvars import ContextVar
from typing import NamedTuple

_OF_ANY_KAFKA = ("produce", "consume", "topics", "config", "groups", "reassign", "elect")
"""The commands that take `--bootstrap` and `--client-config`."""
_INSTEAD_OF_LOCAL: dict[tuple[str, ...], tuple[str, ...]] = {
    ("status",): ("topics", "list"),
    ("timeline",): ("topics", "list"),
    ("topics", "rebalance"): ("reassign", "plan"),
}
"""What to suggest with those options in place of a command that would act on the local cluster."""


class Selection(NamedTuple):
    """The options with which the user has selected a cluster."""

    cluster: str = ""
    """Empty if a command would select the same cluster without `--cluster`."""
    bootstrap: str = ""
    client_config: str = ""

    def command(self, *words: str) -> str:
        """Return a shell-quoted command line, with those of these options that it takes and does not have yet."""
        if self.bootstrap or self.client_config:
            words = _INSTEAD_OF_LOCAL.get(words[:1]) or _INSTEAD_OF_LOCAL.get(words[:2]) or words
        options: dict[tuple[str, ...], str] = {("--cluster", "--name", "--all"): self.cluster}
        if words and words[0] in _OF_ANY_KAFKA:
            options = {("--bootstrap",): self.bootstrap, ("--client-config",): self.client_config, **options}
        present = {word.partition("=")[0] for word in words}
        for names, value in options.items():
            if value and present.isdisjoint(names):
                words += (names[0], value)
        return shlex.join(["brokerdemo", *words])


SELECTION = ContextVar("SELECTION", default=Selection())  # noqa: B039 - it is immutable
"""The selection of the command that this process runs, or of the request that this task of a supervisor serves."""


def suggest(*words: object) -> str:
    """Return a command for the user's cluster. `suggest("restart", 2)` may be `brokerdemo restart 2 --cluster two`."""
    return SELECTION.get().command(*map(str, words))
