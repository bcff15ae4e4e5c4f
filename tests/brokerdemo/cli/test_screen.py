"""Output on a terminal of 80 columns: nothing breaks inside a word, a number or a suggested command."""

import sys

import pytest

from brokerdemo.cli import screen
from brokerdemo.cli.config import table_of
from tests.brokerdemo.cli.conftest import STATUS, Cli, Fake


@pytest.mark.parametrize(
    ("line", "parts"),
    [
        ("one two three four five six seven", ["one two three four five six", "  seven"]),
        ("name    one two three four five six", ["name    one two three four five", "        six"]),
        ("a 1   b 2   a longer field with words", ["a 1   b 2", "      a longer field with words"]),
        ("it returns after: brokerdemo restart 1", ["it returns after:", "  brokerdemo restart 1"]),
        ("a long name   127.0.0.1:1,127.0.0.1:2", ["a long name", "  127.0.0.1:1,127.0.0.1:2"]),
    ],
)
def test_a_line_wraps_between_words(line, parts):
    assert screen.wrapped(line, 31) == parts


@pytest.mark.parametrize("command", ["status", "ps", "kill 2", "timeline", "scenario list"])
def test_a_terminal_gets_the_words_of_a_pipe_within_80_columns(command, fake: Fake, cli: Cli, monkeypatch):
    brokers = [{**broker, "state": "dead", "epoch": 4294967306, "rss_mib": 43} for broker in STATUS["brokers"]]
    moves = [{"broker": 1, "in_ms": 5000, "reason": "broker_lost"}]
    fake.answers["status"] = lambda request: STATUS | {"brokers": brokers, "replica_moves_due": moves}
    piped = cli(command, COLUMNS="80")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    shown = cli(command, COLUMNS="80", NO_COLOR="1")
    assert max(map(len, shown.lines)) <= 80
    assert set(shown.out.split()) == set(piped.out.split())


def test_json_is_one_line_on_a_terminal(fake: Fake, cli: Cli, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert len(cli("kill 2 --json", COLUMNS="80").lines) == 1


def test_a_narrow_table_of_settings_keeps_the_defaults():
    endless = {"default": "9223372036854775807", "value": "9223372036854775807", "source": "default", "does": "Text."}
    settings = [{**endless, "name": "leader.imbalance.check.interval.seconds"}, {**endless, "name": "a", "value": "5"}]
    lines = table_of(settings, 80)
    assert max(map(len, lines)) <= 80
    assert lines[-1] == "    Text. Default: 9223372036854775807."
