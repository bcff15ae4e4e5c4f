"""Hides the secrets in a user's shell commands and in their output, before either is printed or stored.

Where a secret ends depends on the quoting of every shell that it passes, so everything after the first word that may
introduce one is hidden. A reference such as `$TOKEN` is shown as it was typed, and is the safe way.
"""

import re
from collections.abc import Iterable, Iterator, Mapping

HIDDEN = "[hidden]"
_SHORTEST = 6
"""A shorter secret, such as `kafka`, is hidden only in its own place. Elsewhere it is probably an ordinary word."""
_NAME = (
    r"(?:[\w.-]*(?:pass(?:word|wd|phrase)?|pwd|secret|token|(?:api|access|private)key|credentials?|cookie|auth|bearer)"
    r"|(?:[\w.-]*[_.-])?(?:key|pw|jwt))(?:[_-]?key|[_-](?:value|string|data))?"
)
_ASSIGNMENT = rf"""(?<![\w$.-]){_NAME}\\?["']?(?:=|: *)"""  # TOKEN=x, --token=x, "password": x
_IN_ANY_TEXT = (
    r"\bAuthorization: *(?:(?:Bearer|Basic|Token) +)?",
    _ASSIGNMENT,
    rf"(?<![\w.-])-{_NAME}\s+",  # --password x
    r"\bBearer +",
    r"://[^\s/:@]*:(?=[^\s/]+@)|\bhttps?://(?=[^\s/:@]+@)",  # https://user:x@host, https://x@host
    r"""(?<![\w-])(?:-[a-z]*?u\s*|--(?:proxy-)?user[\s=]+)[^\s:]+:""",  # curl -su user:x
)
_IN_COMMANDS = (
    r"(?<![\w$./-])(?:password|passwd|secret|token)\s+",
    # These programs take a password with -p or -a. For others, such as ssh, that is a port or a project.
    r"\bsshpass\s+(?:-\w\s+)*-p\s*",
    r"\b(?:ipmi\w+|racadm|ilorest|login|mysql\w*|mariadb|mongo\w*|redis-cli)\b[^;&|]*?\s-[pa](?!-)\s*",
    r"\b(?:echo|printf)\s+(?=[^;&|]*\|(?!\|))(?!\{broker\})|<<<\s*",  # echo x | sudo -S
)
_OUTPUT_INTRODUCER = re.compile("|".join(_IN_ANY_TEXT), re.IGNORECASE)
_COMMAND_INTRODUCER = re.compile("|".join((*_IN_ANY_TEXT, *_IN_COMMANDS)), re.IGNORECASE)
_REFERENCE = re.compile(r"""\\?"?\$(?:(?:\w+|\{\w+\})(?=[\s;&|@)'"\\]|$)|\((?:cat |<))""")
_WORD = re.compile(r"""\\?'([^']*)'|\\?"([^"\\]*)|([^\s\\'";&|)@]*)""")


def _secret_positions(text: str, introducer: re.Pattern[str]) -> Iterator[int]:
    """Yield each position at which a secret may begin."""
    return (match.end() for match in introducer.finditer(text) if not _REFERENCE.match(text, match.end()))


def secrets_of(commands: Iterable[str], *settings: Mapping[str, str]) -> set[str]:
    """Return the secrets in these commands, and the values of those variables or settings that are named like one."""
    secrets = {value for named in settings for name, value in named.items() if _is_named_like_a_secret(name)}
    for command in commands:
        words = (_WORD.match(command, position) for position in _secret_positions(command, _COMMAND_INTRODUCER))
        secrets |= {text for word in words if word for text in word.groups() if text and not text.startswith("-")}
    return {secret for secret in secrets if len(secret) >= _SHORTEST and not secret.startswith("$")}


def _is_named_like_a_secret(name: str) -> bool:
    is_directory = name in ("PWD", "OLDPWD")
    return not is_directory and re.match(_ASSIGNMENT, f"{name}=", re.IGNORECASE) is not None


def redact_command(command: str, secrets: Iterable[str]) -> str:
    """Hide the rest of a command from where a secret may begin, and these known secrets wherever they stand."""
    return _hide_known(_hide_rest(command, _COMMAND_INTRODUCER), secrets)


def redact_output(output: str, secrets: Iterable[str]) -> str:
    """Hide secrets as `redact_command` does, in each line of a command's output."""
    return _hide_known("\n".join(_hide_rest(line, _OUTPUT_INTRODUCER) for line in output.splitlines()), secrets)


def _hide_rest(text: str, introducer: re.Pattern[str]) -> str:
    position = next(_secret_positions(text, introducer), len(text))
    return text[:position] + HIDDEN if position < len(text) else text


def _hide_known(text: str, secrets: Iterable[str]) -> str:
    for secret in sorted(secrets, key=len, reverse=True):
        text = text.replace(secret, HIDDEN)
    return text
