"""Subscription patterns: regular expressions in RE2's syntax, matched against topic names in linear time.

Kafka counterpart: com.google.re2j.Pattern. Python's `re` has another syntax, and backtracks: one pattern could stop a
broker. RE2's own Python package needs a C++ compiler on several platforms, so only the tests use it, as the reference.

A pattern is parsed into a tree, compiled to a nondeterministic automaton (Thompson's construction), and run on sets of
states, whose transitions are cached. Topic names are ASCII, so a character class is a plain set of characters.

The matcher for subscription patterns is our own. `google-re2` has no wheel for musl (Alpine), and an environment marker
cannot exclude musl, so `pip install` would need a compiler there. The tests compare our matcher with RE2.
"""

import re
import string
import unicodedata
from collections.abc import Callable
from functools import lru_cache
from typing import NamedTuple

REPEATS_MAX = 1000  # as in RE2
STATES_MAX = 50_000
_CACHED_STATES_MAX = 200_000

type Characters = frozenset[str]
type Assertion = Callable[[str, str], bool]
"""Tests the characters before and after a position. At either end of the name the character is empty."""


class PatternError(ValueError):
    """A pattern is not in RE2's syntax, or is too large."""


class Sequence(NamedTuple):
    parts: list[Node]


class Choice(NamedTuple):
    options: list[Node]


class Repeat(NamedTuple):
    body: Node
    least: int
    most: int | None


type Node = Characters | Assertion | Sequence | Choice | Repeat

_ASCII = frozenset(map(chr, range(128)))
_WORD = frozenset(string.ascii_letters + string.digits + "_")
_PERL_CLASSES = {"d": frozenset(string.digits), "s": frozenset("\t\n\f\r "), "w": _WORD}
_POSIX_CLASSES = {
    "alnum": string.ascii_letters + string.digits,
    "alpha": string.ascii_letters,
    "ascii": "".join(_ASCII),
    "blank": " \t",
    "cntrl": "".join(map(chr, (*range(32), 127))),
    "digit": string.digits,
    "graph": string.ascii_letters + string.digits + string.punctuation,
    "lower": string.ascii_lowercase,
    "print": string.ascii_letters + string.digits + string.punctuation + " ",
    "punct": string.punctuation,
    "space": string.whitespace,
    "upper": string.ascii_uppercase,
    "word": "".join(_WORD),
    "xdigit": string.hexdigits,
}
_ASSERTIONS: dict[str, Assertion] = {
    **dict.fromkeys(("^", r"\A"), lambda before, _after: not before),
    **dict.fromkeys(("$", r"\z"), lambda _before, after: not after),
    r"\b": lambda before, after: (before in _WORD) != (after in _WORD),
    r"\B": lambda before, after: (before in _WORD) == (after in _WORD),
}
_CONTROLS = dict(zip("afnrtv", "\a\f\n\r\t\v", strict=True))
_CATEGORIES = r"C[cfos]?|L[lmotu]?|M[cen]?|N[dlo]?|P[cdefios]?|S[ckmo]?|Z[lps]?"
# The scripts of Unicode 6.0 that have no ASCII character. RE2/J 1.8 knows no later ones.
_OTHER_SCRIPTS = """
Arabic Armenian Avestan Balinese Bamum Batak Bengali Bopomofo Brahmi Braille Buginese Buhid Canadian_Aboriginal Carian
Cham Cherokee Coptic Cuneiform Cypriot Cyrillic Deseret Devanagari Egyptian_Hieroglyphs Ethiopic Georgian Glagolitic
Gothic Greek Gujarati Gurmukhi Han Hangul Hanunoo Hebrew Hiragana Imperial_Aramaic Inherited Inscriptional_Pahlavi
Inscriptional_Parthian Javanese Kaithi Kannada Katakana Kayah_Li Kharoshthi Khmer Lao Lepcha Limbu Linear_B Lisu Lycian
Lydian Malayalam Mandaic Meetei_Mayek Mongolian Myanmar New_Tai_Lue Nko Ogham Ol_Chiki Old_Italic Old_Persian
Old_South_Arabian Old_Turkic Oriya Osmanya Phags_Pa Phoenician Rejang Runic Samaritan Saurashtra Shavian Sinhala
Sundanese Syloti_Nagri Syriac Tagalog Tagbanwa Tai_Le Tai_Tham Tai_Viet Tamil Telugu Thaana Thai Tibetan Tifinagh
Ugaritic Unknown Vai Yi
"""
_REPEAT = r"([*+?]|\{(0|[1-9][0-9]{0,7})(?:(,)(0|[1-9][0-9]{0,7})?)?\})\??"


@lru_cache(maxsize=256)
def _unicode_class(name: str) -> Characters:
    """Return the ASCII characters of a general category such as `Lu`, or of a script such as `Latin`."""
    letters = frozenset(string.ascii_letters)
    if re.fullmatch(_CATEGORIES, name):
        return frozenset(each for each in _ASCII if unicodedata.category(each).startswith(name))
    if known := {"Any": _ASCII, "Latin": letters, "Common": _ASCII - letters}.get(name):
        return known
    if name in _OTHER_SCRIPTS.split():
        return frozenset()
    raise PatternError(f"{name} is not a Unicode class")


class _Parser:
    """A recursive descent over a pattern. Python's `re` only recognises its tokens."""

    def __init__(self, pattern: str) -> None:
        self._pattern = pattern
        self._position = 0
        self._ignores_case = False  # the flags m, s and U do not change whether a topic name matches

    def parse(self) -> Node:
        node = self._choice()
        if self._take(r"\)"):
            raise PatternError("a ) has no (")
        return node

    def _take(self, token: str) -> re.Match[str] | None:
        match = re.compile(token, re.DOTALL).match(self._pattern, self._position)
        if match:
            self._position = match.end()
        return match

    def _choice(self) -> Node:
        options = [self._sequence()]
        while self._take(r"\|"):
            options.append(self._sequence())
        return Choice(options)

    def _sequence(self) -> Node:
        parts: list[Node] = []
        while not self._take(r"(?=[|)]|\Z)"):
            if repeat := self._take(_REPEAT):
                if not parts or self._take(_REPEAT):
                    raise PatternError(f"{repeat[0]} has nothing to repeat, or is repeated itself")
                parts.append(_repeated(parts.pop(), repeat))
            elif literal := self._take(r"([\w-]+)") or self._take(r"\\Q(.*?)(?:\\E|\Z)"):
                parts += [self._range(each, each) for each in literal[1]]
            elif group := self._take(r"\(\?([imsU]*)(?:-([imsU]+))?([:)])|\((?:\?P?<\w+>|(?!\?))"):
                outside = self._ignores_case
                self._ignores_case = (outside or "i" in (group[1] or "")) and "i" not in (group[2] or "")
                if group[3] != ")":  # `(?i)` is not a group, and lasts to the end of the group around it
                    parts.append(self._choice())
                    self._ignores_case = outside
                    if not self._take(r"\)"):
                        raise PatternError("a ( has no )")
            else:
                parts.append(self._atom())
        return Sequence(parts)

    def _atom(self) -> Node:
        if unsupported := self._take(r"\(\?<?.?"):
            raise PatternError(f"{unsupported[0]} is not supported; RE2 has neither lookahead nor lookbehind")
        if assertion := self._take(r"[$^]|\\[AzbB]"):
            return _ASSERTIONS[assertion[0]]
        if self._take(r"\."):
            return _ASCII
        if bracket := self._take(r"\[(\^?)"):
            characters = self._class_item()
            while not self._take(r"\]"):
                characters |= self._class_item()
            return _ASCII - characters if bracket[1] else characters
        if (named := self._escaped_class()) is not None:
            return named
        character = self._character()
        return self._range(character, character)

    def _class_item(self) -> Characters:
        if posix := self._take(r"\[:(\^?)(.*?):\]"):
            if posix[2] not in _POSIX_CLASSES:
                raise PatternError(f"{posix[0]} is not a character class")
            return self._class(frozenset(_POSIX_CLASSES[posix[2]]), negated=bool(posix[1]))
        if (named := self._escaped_class()) is not None:
            return named
        first = self._character()
        last = self._character() if self._take(r"-(?=[^]])") else first
        if last < first:
            raise PatternError(f"the range {first}-{last} is empty")
        return self._range(first, last)

    def _escaped_class(self) -> Characters | None:
        if perl := self._take(r"\\([dswDSW])"):
            return self._class(_PERL_CLASSES[perl[1].lower()], negated=perl[1].isupper())
        if unicode := self._take(r"\\([pP])(?:\{(\^?)(\w+)\}|(\w))"):
            negated = (unicode[1] == "P") != bool(unicode[2])
            return self._class(_unicode_class(unicode[3] or unicode[4]), negated=negated)
        return None

    def _character(self) -> str:
        if plain := self._take(r"([^\\])|\\([\x00-/:-@\[-`{-\x7f])"):
            return plain[1] or plain[2]
        if control := self._take(r"\\([afnrtv])"):
            return _CONTROLS[control[1]]
        if octal := self._take(r"\\(0[0-7]{0,2}|[1-7][0-7]{1,2})"):
            return chr(int(octal[1], 8))
        if hexadecimal := self._take(r"\\x(?:([0-9a-fA-F]{2})|\{0*((?:10|[0-9a-fA-F])?[0-9a-fA-F]{1,4})\})"):
            return chr(int(hexadecimal[1] or hexadecimal[2], 16))
        escape = self._take(r"\\.?")
        raise PatternError(f"{escape[0]} is not an escape sequence of RE2" if escape else "a [ has no ]")

    def _range(self, first: str, last: str) -> Characters:
        return self._class(frozenset(map(chr, range(ord(first), min(ord(last) + 1, len(_ASCII))))), negated=False)

    def _class(self, characters: Characters, *, negated: bool) -> Characters:
        if self._ignores_case:
            characters |= {each.swapcase() for each in characters}
        return _ASCII - characters if negated else characters


def _repeated(body: Node, repeat: re.Match[str]) -> Repeat:
    if repeat[2] is None:
        return Repeat(body, least=int(repeat[1] == "+"), most=1 if repeat[1] == "?" else None)
    least = int(repeat[2])
    most = least if repeat[3] is None else None if repeat[4] is None else int(repeat[4])
    if not least <= (least if most is None else most) <= REPEATS_MAX:
        raise PatternError(f"{repeat[1]} is not a count from 0 to {REPEATS_MAX}")
    return Repeat(body, least, most)


class _State(NamedTuple):
    """A state is left by reading one of the characters, if the assertion holds, or unconditionally (None)."""

    condition: Characters | Assertion | None
    successors: list[int]


_ACCEPT = 0


class TopicPattern:
    """A compiled pattern. The constructor raises `PatternError`."""

    def __init__(self, pattern: str) -> None:
        self._states = [_State(None, [])]
        self._transitions: dict[tuple[frozenset[int], str, str], frozenset[int]] = {}
        self._state_sets: dict[frozenset[int], frozenset[int]] = {}  # equal sets are one object, which compares fast
        self._cached_states = 0
        try:
            self._start = frozenset([self._compile(_Parser(pattern).parse(), _ACCEPT)])
        except RecursionError:
            raise PatternError("its groups are nested too deeply") from None

    def _add(self, condition: Characters | Assertion | None, successors: list[int]) -> int:
        if len(self._states) == STATES_MAX:
            raise PatternError("it is too large; use smaller repeat counts")
        self._states.append(_State(condition, successors))
        return len(self._states) - 1

    def _compile(self, node: Node, then: int) -> int:
        """Add the states that match `node` and continue with the state `then`, and return the first of them."""
        if isinstance(node, Sequence):
            for part in reversed(node.parts):
                then = self._compile(part, then)
            return then
        if isinstance(node, Choice):
            return self._add(None, [self._compile(option, then) for option in node.options])
        if not isinstance(node, Repeat):
            return self._add(node, [then])
        first = self._add(None, [then])
        if node.most is None:
            self._states[first].successors.append(self._compile(node.body, first))
        for _ in range(node.least, node.most or 0):
            first = self._add(None, [self._compile(node.body, first), then])
        for _ in range(node.least):
            first = self._compile(node.body, first)
        return first

    def matches(self, name: str) -> bool:
        """Return whether the pattern matches the whole name."""
        states, before = self._start, ""
        for character in (*name, ""):
            key = states, before, character
            cached = self._transitions.get(key)
            states = self._step(*key) if cached is None else cached
            if not states:
                return False
            before = "a" if character in _WORD else "."  # assertions need no more, and the cache stays small
        return _ACCEPT in states

    def _step(self, states: frozenset[int], before: str, character: str) -> frozenset[int]:
        """Return the states after `character`. For the end of the name, return those that can be reached there."""
        reached, waiting, after = set(states), list(states), set[int]()
        while waiting:
            condition, successors = self._states[waiting.pop()]
            if isinstance(condition, frozenset):
                if character in condition:
                    after.update(successors)
            elif condition is None or condition(before, character):
                waiting += [each for each in successors if each not in reached]
                reached.update(successors)
        if self._cached_states > _CACHED_STATES_MAX:
            self._transitions.clear()
            self._state_sets.clear()
            self._cached_states = 0
        result = frozenset(after if character else reached)
        result = self._transitions[states, before, character] = self._state_sets.setdefault(result, result)
        self._cached_states += 1 + len(result)
        return result
