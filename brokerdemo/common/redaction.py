"""Decides what any output or file may show of a user's commands and settings. `--show-secrets` shows everything.

No list of words can find every secret, so this module knows only what is safe to show: the program of a command, and a
value that is a number or a word where a setting of ours expects one.
"""

import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise

OPTION, VARIABLE = "--show-secrets", "BROKERDEMO_SHOW_SECRETS"
HIDDEN = "[hidden]"
"""Stands for a part of a command, or of its output."""
HIDDEN_VALUE = "***"
"""Stands for the value of a setting."""

_SHORTEST_SECRET = 6
"""A shorter argument, such as `kafka`, is not hidden in a command's output. There it is probably an ordinary word."""
_ASSIGNMENT = r"""\w+=(?:[^\s'"\\`;&|()<>{]|'[^']*'|"[^"\\`({]*")*\s+"""
_PROGRAM = re.compile(rf"\s*(?:env\s+)?(?:{_ASSIGNMENT})*(?P<program>[\w./~][\w./+-]*)(?=[\s;&|]|$)")
_ONLY_PLACEHOLDERS = re.compile(r"\s*[\w./~+-]+( +\{(broker|bootstrap|zookeeper|destination)\})*\s*")
_PLAIN = re.compile(r"\$\{\w+\}|[-+\d.,_]*[A-Za-z._-]{0,40}(, ?[A-Za-z._-]{1,40})*")
_COLOUR = re.compile(r"\x1b\[[0-9;]*m")
_WORD = re.compile(r"""[^\s'"`;&|()<>\\]+""")
_QUOTED_VALUE = re.compile(r"""(?:=|\s-[\w-]+\s+)(['"])(?P<value>.*?)\1""")
_NAME_OR_ADDRESS = re.compile(r"\$.*|[\w.-]+\.[a-z]{1,5}|(,?(localhost|[\d.]+):\d+)+")
_NAME_OF_SECRET = re.compile(r"PASS|_PWD|SECRET|TOKEN|CREDENTIAL|_KEY$", re.IGNORECASE)
_PASSWORD_IN_WORD = re.compile(r"(?<=:)[^:/]+(?=@[^@]*$)|(?<=:)[^:/@]+$")  # https://ann:x@host, ann:x


def shows_secrets() -> bool:
    """Return whether the user has asked to see everything. The variable carries that to the processes that we start."""
    return os.environ.get(VARIABLE, "").lower() in ("1", "true", "yes")


def is_plain(text: str) -> bool:
    """Return True for a number with its unit, a list of words, or `${NAME}`. A token or a URL is none of these."""
    return _PLAIN.fullmatch(text) is not None


def shown_value(text: str) -> str:
    """Return what may be shown of the value of a setting that the brokers do not apply."""
    return text if not text or shows_secrets() else HIDDEN_VALUE


def shown_command(command: str) -> str:
    """Return the program of a shell command, without its arguments and the variables that are set before it."""
    if not command or shows_secrets() or _ONLY_PLACEHOLDERS.fullmatch(command):
        return command
    match = _PROGRAM.match(command)
    return f"{match['program']} {HIDDEN}" if match else HIDDEN


def may_repeat(arguments: Sequence[str]) -> bool:
    """Return whether a suggestion may repeat our own arguments. They may hold a command, a setting or a password."""
    is_simple = all(re.fullmatch(r"(--[\w-]+=)?[\w./:,*#+-]*", word) and "://" not in word for word in arguments)
    has_secret_option = any(word.partition("=")[0] in ("--sasl", "--") for word in arguments)
    return shows_secrets() or (is_simple and not has_secret_option)


def shown_output(output: str, command: str, secrets: Iterable[str] = ()) -> str:
    """Return what a command has printed, without colours and the values that it was given.

    Those are the values of its options, of its assignments and of the variables that it names, and whatever is not
    plain in its other arguments and in the environment. File names and addresses stay. `secrets` are hidden too.
    """
    output = _COLOUR.sub("", output)  # its last letter would also join a secret that follows it
    if shows_secrets():
        return output
    candidates = set(_values_in(command))
    candidates |= {os.environ.get(name, "") for name in re.findall(r"\$\{?(\w+)", command)}
    candidates |= {part for value in os.environ.values() if _WORD.fullmatch(value) for part in _unusual_parts(value)}
    hidden = {*secrets, *secrets_in(os.environ)} | {text for text in candidates if not _is_file_or_address(text)}
    for text in sorted((text for text in hidden if len(text) >= _SHORTEST_SECRET), key=len, reverse=True):
        if text in output:
            pattern = rf"(?<![A-Za-z]){re.escape(text)}(?![A-Za-z])" if text.isalpha() else re.escape(text)
            output = re.sub(pattern, HIDDEN, output)
    return output


def secrets_in(environment: Mapping[str, str]) -> list[str]:
    """Return the values of the variables that are named like secrets. Such a value may be a plain word."""
    named = (value for name, value in environment.items() if _NAME_OF_SECRET.search(name))
    return [value for value in named if not os.path.isfile(value)]


def tokens_in(text: str) -> list[str]:
    """Return the long runs of mixed letters and digits in a text, as tokens, hashes and encoded passwords have them."""
    return [run for run in re.findall(r"[A-Za-z\d+=]{8,}", text) if not is_plain(run)]


def _values_in(command: str) -> Iterator[str]:
    yield from (match["value"] for match in _QUOTED_VALUE.finditer(command))
    program = _PROGRAM.match(command)
    for before, word in pairwise(["", *_WORD.findall(command)]):
        if program and word == program["program"]:
            continue
        if assignment := re.fullmatch(r"[\w.-]+=(.*)", word):
            word = assignment[1]
            yield word
        elif word.startswith("-"):
            if not word.startswith("--"):
                yield from (word, word[2:])  # as in -pVALUE
            word = word[2:]
        elif before.startswith("-") or before.endswith("="):
            yield word
        yield from _unusual_parts(word)


def _is_file_or_address(word: str) -> bool:
    """Return True for `app.yml` or `localhost:80`. Base64 has slashes too, so a path's top directory must exist."""
    top = re.match(r"/?[^/]+(?=/)|/.*", os.path.expanduser(word))
    return os.path.lexists(top[0]) if top else _NAME_OR_ADDRESS.fullmatch(word) is not None


def _unusual_parts(word: str) -> Iterator[str]:
    """Yield the password in a URL, and each part of a word that is not plain. A path has neither."""
    if not _is_file_or_address(word):
        yield from _PASSWORD_IN_WORD.findall(word)
        yield from (part for part in re.split(r"[:/@?=,{}]", word) if not is_plain(part))
