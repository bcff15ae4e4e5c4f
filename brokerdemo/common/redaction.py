"""Decides what any output or file may show of a user's commands and settings. `--show-secrets` shows everything.

No list of words can find every secret, so this module knows only what is safe to show: the program of a command, and a
value that is a number or a word where a setting of ours expects one.
"""

import os
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
lazy import json
lazy from urllib.parse import quote, unquote

OPTION, VARIABLE = "--show-secrets", "BROKERDEMO_SHOW_SECRETS"
HIDDEN = "[hidden]"
"""Stands for a part of a command, or of its output."""
HIDDEN_VALUE = "***"
"""Stands for the value of a setting."""

SHORTEST_GUESS = 6
"""A shorter value, such as `kafka`, is probably an ordinary word. It is hidden only if it is named like a secret."""
_ASSIGNMENT = r"""\w+=(?:[^\s'"\\`;&|()<>{]|'[^']*'|"[^"\\`({]*")*\s+"""
_PROGRAM = re.compile(rf"\s*(?:env\s+)?(?:{_ASSIGNMENT})*(?P<program>[\w./~][\w./+-]*)(?=[\s;&|]|$)")
_ONLY_PLACEHOLDERS = re.compile(r"\s*[\w./~+-]+( +\{(broker|bootstrap|zookeeper|destination)\})*\s*")
_PLAIN = re.compile(r"\$\{\w+\}|[-+\d.,_]*[A-Za-z._-]{0,40}(, ?[A-Za-z._-]{1,40})*")
_COLOUR = re.compile(r"\x1b\[[0-9;]*m")
_WORD = re.compile(r"""[^\s'"`;&|()<>\\]+""")
_QUOTED_VALUE = re.compile(r"""(?:=|\s-[\w-]+\s+)(['"])(?P<value>.*?)\1""")
_NAME_OR_ADDRESS = re.compile(r"\$.*|[\w.-]+\.[a-z]{1,5}|(,?(localhost|[\d.]+):\d+)+")
_NAME_OF_SECRET = re.compile(
    r"pas+w|pwd|passphrase|passcode|secret|credential|jaas|token(?!iz|s)|key$|((?<!by)pass|pw|auth)(?![a-z])",
    re.IGNORECASE,
)
_NAME_OF_PLACE_OR_SWITCH = re.compile(
    r"^(OLD)?PWD$|(?i:[\W_](file|path|dir|location|sock|enabled?)$|(?<![a-z])(allow|disable|enable|no|require|use)[\W_])"
)
_NAME_WITH_SECRET = re.compile(r"PASS|_PWD|SECRET|TOKEN|CREDENTIAL", re.IGNORECASE)
_NAME = re.compile(r"""(?<![\w.-])(?P<name>[\w.-]+)["']?\s*[=:]\s*""")
_VALUE = re.compile(r"""(["'])(?P<quoted>.*?)\1|(?P<bare>[^\s&;,}]*)""")
_PASSWORD_IN_URL = re.compile(r"://[^\s/:]*:(\S+)@")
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
    """Return what a command has printed, without colours, the values that it was given, and further `secrets`."""
    return without({*secrets, *secrets_of(command, os.environ)}, output)


def secrets_of(command: str, environment: Mapping[str, str]) -> set[str]:
    """Return the values that the output of a command must not show.

    Those are all that are named like secrets. Of the others, they are the values of its options, of its assignments
    and of the variables that it names, and whatever is not plain in its other arguments and in the environment, except
    for short words, file names and addresses.
    """
    named = {*named_secrets(command)}
    named |= {environment.get(name, "") for name in _variables_in(" ".join(named))}
    for name, value in environment.items():
        named |= {value} if _is_name_of_secret(name) else {*named_secrets(value)}
    guessed = {*_values_in(command)} | {environment.get(name, "") for name in _variables_in(command)}
    guessed |= {value for name, value in environment.items() if _NAME_WITH_SECRET.search(name)}
    guessed |= {part for value in environment.values() if _WORD.fullmatch(value) for part in _unusual_parts(value)}
    return named | {text for text in guessed if len(text) >= SHORTEST_GUESS and not _is_file_or_address(text)}


def without(secrets: Iterable[str], text: str) -> str:
    """Return a text without colours and secrets, even if they are quoted as in Python, JSON or a URL."""
    text = _COLOUR.sub("", text)  # its last letter would also join a secret that follows it
    found = {form for secret in secrets for form in _forms(secret) if form.strip() and form in text}
    if shows_secrets() or not found:
        return text
    return re.sub("|".join(map(_pattern, sorted(found, key=len, reverse=True))), HIDDEN, text)


def _forms(secret: str) -> list[str]:
    quoted = repr(secret)[1:-1], json.dumps(secret)[1:-1], quote(os.fsencode(secret), safe="")
    return [secret, *quoted, *secret.splitlines()]


def _pattern(secret: str) -> str:
    """Match a word or a number only as a whole, or after the `\\n` of a quoted text. Match others anywhere."""
    if secret.isalpha():
        return rf"(?:(?<![A-Za-z])|(?<=\\[nrt])){re.escape(secret)}(?![A-Za-z])"
    return rf"(?<!\d)(?<!\d\.){secret}(?!\.?\d)" if secret.isdigit() else re.escape(secret)


def _is_name_of_secret(name: str) -> bool:
    """Return True for `--api-key` or `DB_PASSWORD`, and False for `DB_PASSWORD_FILE` or `USE_TOKEN`."""
    return bool(_NAME_OF_SECRET.search(name)) and not _NAME_OF_PLACE_OR_SWITCH.search(name) and name != VARIABLE


def named_secrets(text: str) -> Iterator[str]:
    """Yield the values that are named like secrets, as in `--token x`, `PASSWORD=x`, `{"key": "x"}` and `//ann:x@`."""
    for password in _PASSWORD_IN_URL.findall(text):
        yield from (password, unquote(password))
    for match in _NAME.finditer(text):
        if _is_name_of_secret(match["name"]) and (value := _VALUE.match(text, match.end())):
            yield from (value["quoted"] or value["bare"] or "", text[match.end() :].strip("'\""))
    for before, word in pairwise(["", *_shell_words(text)]):
        if re.fullmatch(r"-[\w.-]+", before) and _is_name_of_secret(before) and not word.startswith("--"):
            yield word
        if word != text:  # a quoted word may be another command
            yield from named_secrets(word)


def _shell_words(text: str) -> list[str]:
    words = shlex.shlex(text, posix=True, punctuation_chars=True)
    words.whitespace_split, words.commenters = True, ""
    try:
        return list(words)
    except ValueError:  # an open quote
        return text.split()


def _variables_in(command: str) -> list[str]:
    return re.findall(r"\$\{?(\w+)", command)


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
