"""Subscription patterns: RE2's syntax, compared with RE2 itself, and no backtracking."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.broker.core.coordinator.group.topic_pattern import PatternError, TopicPattern
from tests.brokerdemo.histories import examples


@pytest.mark.parametrize(
    ("pattern", "matching", "other"),
    [
        ("order.", "orders", "reorders"),
        (r"(^shop\..*)|(^pay$)", "pay", "shops"),
        (r"\Qa.b\E\d+", "a.b12", "axb12"),
        (r"\pL+\p{Nd}", "ab1", "a11"),
        (r"[\p{Latin}\p{Greek}]+", "ab", "a-"),
        ("a((?i)b)c", "aBc", "aBC"),
        ("t[[:digit:]]{2,3}", "t123", "t1"),
        ("(?P<name>[^_].*)", "a_", "_a"),
        (r".*\bprod\b.*", "eu-prod.1", "eu_prod"),
        (r"\x41\101\x{41}", "AAA", "aaa"),
    ],
)
def test_a_pattern_matches_whole_names(pattern: str, matching: str, other: str) -> None:
    assert (TopicPattern(pattern).matches(matching), TopicPattern(pattern).matches(other)) == (True, False)


@pytest.mark.parametrize(
    "pattern",
    [
        "(",
        ")",
        "[a",
        "*a",
        "a**",
        "(?!a).*",
        r"(a)\1",
        r"\p{Nope}",
        r"\p{Digit}",
        r"\p{Upper}",
        r"\p{Adlam}",
        "[[:nope:]]",
        "a{1001}",
        "(a{999}){999}",
        "(" * 999,
    ],
    ids=lambda pattern: pattern[:15],
)
def test_what_re2_rejects_is_rejected(pattern: str) -> None:
    with pytest.raises(PatternError):
        TopicPattern(pattern)


@pytest.mark.parametrize("pattern", [r"^(\w+[.-]?)+\.events", "(a*)*b", "(a|aa)+b", "(.*a){30}b"])
def test_patterns_with_catastrophic_backtracking_are_fast(pattern: str) -> None:
    assert not TopicPattern(pattern).matches("a" * 249)


TOKENS = r"""
a b A 1 _ . - , ( ( ) ) (?: (?i) (?-i) (?i: | * + ? {2} {0,2} {1,} {2,1} { } [ [^ ] ] ^ $ \b \B \A \z \d \W \pL \P{Lu}
\p{^Ll} \. \- \Q \E \x41 \101 \1 \e [:upper:] [:^alpha:] a-b : (?= é \
""".split()  # noqa: SIM905


@examples(150)
@given(st.lists(st.sampled_from(TOKENS), max_size=7).map("".join), st.lists(st.text("abAB1_.-", max_size=3)))
def test_re2_gives_the_same_results(pattern: str, names: list[str]) -> None:
    re2 = pytest.importorskip("re2")
    options = re2.Options()
    options.log_errors = False
    try:
        reference = re2.compile(pattern, options)
    except re2.error:
        with pytest.raises(PatternError):
            TopicPattern(pattern)
    else:
        assert list(filter(TopicPattern(pattern).matches, names)) == list(filter(reference.fullmatch, names))
