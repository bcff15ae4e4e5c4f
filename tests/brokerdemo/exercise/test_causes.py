"""The causes that a failed check names, from histories that are written by hand."""

import time

import pytest

from brokerdemo.exercise import causes
from brokerdemo.testing.harness.zookeeper.history import Call, History, Operation, Session
from coordination.wire import opcodes
from tests.tables import case, cases

A, B = 1, 2


def request(history, session, verb, path, error="", **flags):
    history.sent(call := Call("A" if session == A else "B", session, [Operation(verb, path, **flags)], error))
    return call


@cases(
    case("left over", is_named=True),
    case("ephemeral", ephemeral=True),
    case("its owner is alive", live=[A, B]),
    case("nobody waits", live=[]),
    case("deleted", later=("delete", "/lock")),
    case("a parent", later=("create", "/lock/b")),
    case("a counter", later=("set", "/lock")),
    ephemeral=False,
    live=[B],
    later=(),
    is_named=False,
)
def test_a_persistent_lock_is_named_only_if_it_keeps_a_program_out(ephemeral, live, later, is_named):
    history = History()
    history.sessions = dict.fromkeys(live, Session("", 1000, b""))
    create = request(history, A, "create", "/lock", ephemeral=ephemeral)
    request(history, B, "create", "/lock", "NodeExists")
    if later:
        request(history, B, *later)
    cause = causes.znode_outlives_its_owner(history)
    assert cause.startswith(" A created `/lock` without `ephemeral=True`") is create.step.is_pinned is is_named


def test_a_long_session_is_named_only_if_its_program_was_stopped():
    history = History()
    history.sessions[A] = Session("A", 60_000, b"")
    history.replied(request(history, A, "create", "/lock", ephemeral=True), opcodes.CREATE, 0, b"\0\0\0\5/lock")
    expected = " A still owns `/lock`, through a session with a timeout of 60 s."
    assert causes.session_outlasts_the_check(history, stopped=[A]) == expected
    assert causes.session_outlasts_the_check(history, stopped=[B]) == ""


@pytest.mark.parametrize(
    ("of_a", "of_b", "expected"),
    [
        ("clock", "clock", "the clock of B 10 minutes behind that of A"),
        ("session", "session", "Both numbers are session ids"),
        ("pid", "pid", "Both numbers are process ids"),
        ("pid", "session", ""),
    ],
)
def test_unordered_tokens_are_explained_if_they_have_the_same_source(of_a, of_b, expected):
    history = History()

    def token(program, kind, ahead_s):
        value = {"clock": round((time.time() + ahead_s) * 1000), "session": 77, "pid": 88}[kind]
        source = causes.source_of(value, clock_ahead_s=ahead_s, sessions=[77], pid=88)
        return causes.Token(program, source, ahead_s, history.add(program, "shop", "write"))

    cause = causes.tokens_are_unordered(history, rejected=token("B", of_b, 0), highest=token("A", of_a, 600))
    assert expected in cause
    assert bool(cause) is bool(expected)
