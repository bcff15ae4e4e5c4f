"""Tests for validating, matching and formatting events, and for the consistency of the catalogue of fault kinds."""

from typing import Any, get_args, is_typeddict

import pytest

from brokerdemo.common import event_types
from brokerdemo.common.event_types import BaseEvent, BrokerFenced, BrokerLost, is_a
from brokerdemo.common.events import matches
from brokerdemo.observe import event_line
from tests.brokerdemo.observe.catalogue import CATALOGUE, problems

REJECTED = {"event": "config_rejected", "broker": 1, "znode": "/config/cluster", "reason": "why"}
LOST = {"event": "broker_lost", "t_ns": 1, "source": "broker 2", "broker": 3, "by": "certificate"}


def test_an_event_is_checked_against_the_catalogue() -> None:
    assert problems({**LOST, "colour": "blue"}) == []
    assert problems({"event": "nonsense", "source": "x"}) == ["no field 't_ns'", "unknown event 'nonsense'"]
    assert problems({**LOST, "by": "magic"}) != []
    assert problems({**LOST, "event": "broker_fenced"}) == ["broker_fenced: no field 'reason'"]


def test_every_event_type_is_in_the_catalogue() -> None:
    classes = [value for value in vars(event_types).values() if is_typeddict(value) and value is not BaseEvent]
    assert {event_types.name_of(cls) for cls in classes if "event" in cls.__annotations__} == CATALOGUE.keys()
    assert set(get_args(event_types.EventName)) == CATALOGUE.keys()


def test_is_a_accepts_a_type_or_a_union() -> None:
    assert is_a(LOST, BrokerLost)
    assert is_a(LOST, BrokerFenced | BrokerLost)
    assert not is_a(LOST, BrokerFenced)
    assert not is_a({"event": "of_a_later_release"}, event_types.Event)


def test_matches() -> None:
    lost = {"event": "broker_lost", "broker": 3}
    assert matches(lost, {})
    assert matches(lost, lost)
    assert matches(lost, {"broker": [2, 3]})
    assert not matches(lost, {"broker": 2})
    assert not matches(lost, {"topic": None})


@pytest.mark.parametrize(
    ("event", "says"),
    [
        ({"event": "assignment_planned", "moves": 2, "lower_bound": 2, "partitions": ["t/0"]}, "t/0: 2 replica moves"),
        ({"event": "assignment_planned", "moves": 2}, "moves=2"),  # a malformed event is shown as its fields
        ({"event": "broker_lost", "broker": 3, "by": "certificate"}, "/workers/3 is gone (the process exited)"),
        (REJECTED | {"key": "", "value": "b'a=1'"}, '/config/cluster does not have the form {"config":{"NAME":'),
        (REJECTED | {"key": "config", "value": "None"}, '{"NAME":"VALUE"}} (config: why)'),
        (REJECTED | {"key": "a", "value": "x"}, "broker 1 rejects a value: a='x' in /config/cluster: why"),
        (REJECTED | {"znode": "/master", "key": "broker", "value": "None"}, ": broker in /master: why"),
        (REJECTED | {"znode": "/workers/9", "key": "", "value": "b'x'"}, "rejects a value: /workers/9: why"),
        ({"event": "of_tomorrow", "x": 1}, "x=1"),
        ({"event": "process_exited", "process": "coordination", "exit_code": 0}, "coordination has exited with code 0"),
        ({"event": "process_exited", "broker": 2, "code": None}, "broker 2 has exited"),
        ({"event": "session_closed", "broker": 2, "outcome": "closed"}, "has closed the session of dead broker 2"),
        ({"event": "session_closed", "broker": 2, "outcome": "already_expired"}, "broker 2 had already expired"),
        ({"event": "session_closed", "broker": 2, "outcome": "unreachable"}, "broker 2 stays open"),
    ],
)
def test_event_sentences(event: dict[str, Any], says: str) -> None:
    assert says in event_line.line({"seq": 1, "t_ns": 1, "source": "test", **event})


def test_a_template_quotes_only_fields_that_its_event_always_has() -> None:
    for event_type, template in event_line._TEMPLATES.items():
        assert template.format_map(dict.fromkeys(event_type.__required_keys__, 1))


def test_a_short_line_names_an_event_only_if_it_has_no_sentence() -> None:
    assert (
        event_line.short_line(LOST | {"by": "unknown"}, "12:00") == "  12:00  the controller sees: /workers/3 is gone"
    )
    assert event_line.short_line({"event": "of_tomorrow", "x": 1}, "12:00") == "  12:00  of_tomorrow x=1"
