"""Hides the secrets in a user's shell commands and in their output, before either is printed or stored.

Only the usual forms can be recognised. A reference such as `$TOKEN` is shown as it was typed, and is the safe way.
"""

import re
from collections.abc import Iterable, Mapping

HIDDEN = "[hidden]"
_SHORTEST = 6
"""A shorter secret, such as `kafka`, is hidden only in its own place. Elsewhere it is probably an ordinary word."""
_SECRET_NAME = r"[\w.-]*(?:pass(?:word|wd|phrase)?|secret|token|(?:api|access|private)[_-]?key|credentials?|cookie)"
_VALUE = r"""('[^']*'|"[^"]*"|[^\s'";&|)]+)"""
_FORMS = [
    re.compile(form, re.IGNORECASE)
    for form in (
        rf"""\b(?:{_SECRET_NAME}(?:[_-]?key)?|\w*_(?:key|pwd|auth)|pw)\\?["']?(?:=|: *)\\?{_VALUE}""",  # TOKEN=x
        rf"(?<!\S)-{_SECRET_NAME} +(?!-){_VALUE}",  # --password x
        rf"\b(?:Bearer|Authorization: *\w+) +{_VALUE}",
        r"://[^\s/:@]*:([^\s/]+)@",  # https://user:x@host
        rf"""(?<!\S)(?:-u *|--user[ =]+)["']?[^\s:]+:{_VALUE}""",  # curl -u user:x
        rf"\b(?:sshpass|(?:ipmitool|login) [^;&|]*?) *(?<!\S)-p *{_VALUE}",
        rf"\becho +{_VALUE} *\|[^|]*(?:sudo -S|--password-stdin)",
    )
]


def secrets_of(commands: Iterable[str], *settings: Mapping[str, str]) -> set[str]:
    """Return the secrets in these commands, and the values of those variables or settings that are named like one."""
    named = {value for one in settings for name, value in one.items() if _FORMS[0].match(f"{name}=x")}
    return named | {
        match[1].strip("'\"") for command in commands for form in _FORMS for match in form.finditer(command)
    }


def redact(text: str, secrets: Iterable[str]) -> str:
    """Hide whatever has the form of a secret, and these known secrets wherever they stand."""

    def hide(match: re.Match[str]) -> str:
        if match[1].lstrip('"').startswith("$"):
            return match[0]
        return match.string[match.start() : match.start(1)] + HIDDEN + match.string[match.end(1) : match.end()]

    for form in _FORMS:
        text = form.sub(hide, text)
    for secret in sorted(secrets, key=len, reverse=True):
        if len(secret) >= _SHORTEST and not secret.startswith("$"):
            text = text.replace(secret, HIDDEN)
    return text
