"""Makes suggested commands act on the same cluster as the command that the user has typed.

Suggestions are written without a cluster, because many come from the supervisor, which does not know the command line.
`screen` completes them when it prints them.
"""

import re
import shlex
from dataclasses import dataclass

_OF_ANY_KAFKA = ("produce", "consume", "topics", "config", "groups", "reassign", "elect")
"""The commands that take `--bootstrap` and `--client-config`."""
_ON_A_CLUSTER = (
    *_OF_ANY_KAFKA,
    "up",
    "down",
    "status",
    "ps",
    "dashboard",
    "add",
    "remove",
    "restart",
    "kill",
    "pause",
    "resume",
    "cut",
    "slow",
    "disk",
    "on",
    "heal",
    "events",
    "timeline",
    "logs",
    "reset",
    "watch",
    "zk",
)
_WORD = r"""(?:[\w/=@%+!-]|[,.:#](?=[^\s`]| -)|(?<=[. ])[,.:]|(?<=-\w)[,.:]|'[^'\n]*'|"[^"\n]*")+"""
"""A word of the shell. Punctuation at its end belongs to the surrounding sentence."""
_SUGGESTION = re.compile(rf"\bbrokerdemo ({'|'.join(_ON_A_CLUSTER)})(?![\w'])((?: (?!-- ){_WORD})*)")


@dataclass(frozen=True, slots=True)
class Scope:
    """The options with which the user has selected a cluster."""

    cluster: str = ""
    """Empty if a command would select the same cluster without `--cluster`."""
    bootstrap: str = ""
    client_config: str = ""

    def complete(self, text: str) -> str:
        """Add these options to each command in `text` that takes them and does not have them yet."""
        return _SUGGESTION.sub(lambda match: self._complete(match[1], match[2]), text)

    def _complete(self, command: str, arguments: str) -> str:
        if command in ("status", "timeline") and (self.bootstrap or self.client_config):
            command, arguments = "topics", " list"  # the other two would describe the local cluster
        options: dict[tuple[str, ...], str] = {("--cluster", "--name", "--all"): self.cluster}
        if command in _OF_ANY_KAFKA:
            options = {("--bootstrap", "-b"): self.bootstrap, ("--client-config", "-F"): self.client_config, **options}
        present = {word.partition("=")[0] if word.startswith("--") else word[:2] for word in shlex.split(arguments)}
        added = "".join(
            f" {names[0]} {shlex.quote(value)}"
            for names, value in options.items()
            if value and present.isdisjoint(names)
        )
        # `up` has no positional arguments, so other words after it are prose, as in "brokerdemo up as before".
        is_prose = command == "up" and not arguments.startswith(" -")
        return f"brokerdemo {command}{added + arguments if is_prose else arguments + added}"
