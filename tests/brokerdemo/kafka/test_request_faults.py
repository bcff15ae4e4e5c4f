"""Request fault points: their text form, their Python form, and the faults that Kafka cannot produce."""

from itertools import count

import pytest

from brokerdemo.broker.serving.connection import HANDLERS
from brokerdemo.broker.serving.listener import SERVED
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.request_faults import LEGAL_ERRORS, Point, RequestFacts, Rule, unmet_condition
from brokerdemo.kafka.server_connection import Request
from brokerdemo.testing.harness.control.selected_request import SelectedRequest
from tests.brokerdemo.kafka.example_messages import error_codes, example

POINTS = [
    "Produce#3:after:drop",
    "Produce#1:before:drop@orders",
    "Produce#2:after:REQUEST_TIMED_OUT",
    "Produce#1:after:kill_leader_ahead",
    "Produce#1:before:kill_client=5300ms",
    "OffsetCommit#1:before:NOT_COORDINATOR",
    "OffsetCommit#2:after:kill_client",
    "Fetch#1:after:throttle=2s",
    "EndTxn#1:after:delay=1500ms",
    "EndTxn#1:before:kill_broker",
    "EndTxn#1:before:expire",
    "ConsumerGroupHeartbeat#4:before:expel",
]


class Selector:
    def on(self, request, topic="", nth=1):
        return SelectedRequest(request, topic, "", "", nth, 1, None)


@pytest.mark.parametrize("text", POINTS)
def test_the_text_and_the_line_for_a_test_name_the_same_point(text):
    point = Point.parse(text)
    assert str(point) == text
    expression = point.as_python().removeprefix("with ").removesuffix(":")
    rule = eval(expression, {"brokers": Selector(), "process": 4711}).rule
    assert rule.point == point


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("Produce", "is not REQUEST#NTH"),
        ("Produze:after:drop", "did you mean Produce"),
        ("Produce#0:after:drop", "counted from 1"),
        ("Produce:after:dropp", "did you mean drop"),
        ("Produce:after:MESSAGE_TOO_LARGE", "legal errors there are: REQUEST_TIMED_OUT"),
        ("OffsetCommit:before:UNKNOWN_MEMBER_ID", "with expel or expire"),
        ("Heartbeat:before:COORDINATOR_LOAD_IN_PROGRESS", "cannot be injected"),
        ("Produce:before:expel", "only OffsetCommit"),
        ("EndTxn:after:expire", "happens before"),
        ("Produce:before:NOT_CONTROLLER", "can be injected before CreateTopics"),
        ("SaslAuthenticate:after:throttle=1s", "throttle cannot strike"),
        ("SaslAuthenticate:before:drop@orders", "topic='orders' is not valid"),
        ("Fetch:after:delay", "needs a duration"),
        ("Fetch:after:drop=1s", "has no duration"),
    ],
)
def test_an_impossible_fault_is_rejected_with_the_reason(text, message):
    with pytest.raises(ValueError, match=message):
        Point.parse(text)


@pytest.mark.parametrize(
    ("text", "facts", "lacks"),
    [
        ("Produce:after:REQUEST_TIMED_OUT", {"acks": 1}, "acks=all"),
        ("Produce:after:REQUEST_TIMED_OUT", {"acks": -1}, ""),
        ("Produce:before:NOT_ENOUGH_REPLICAS", {"acks": 1}, "acks=all"),
        ("Produce:after:drop", {"acks": 0}, "a response"),
        ("Produce:before:drop", {"acks": 0}, ""),
        ("InitProducerId:before:NOT_COORDINATOR", {}, "a transactional id"),
        ("InitProducerId:before:COORDINATOR_LOAD_IN_PROGRESS", {}, ""),
        ("FindCoordinator:before:GROUP_AUTHORIZATION_FAILED", {"transactional": True}, "no transactional id"),
    ],
)
def test_a_fault_counts_only_requests_that_can_suffer_it(text, facts, lacks):
    point = Point.parse(text)
    unmet = unmet_condition(point, RequestFacts(point.request, "shop", **facts))
    assert unmet.startswith(lacks)
    assert bool(unmet) == bool(lacks)


def test_a_rule_watches_an_internal_client_only_by_name():
    point = Point.parse("Produce:after:drop")
    clients = ["shop", "broker-ui", "brokerdemo", "prober", "broker-2", "brokerdemo-admin"]
    assert [name for name in clients if Rule(point).watches(name)] == ["shop", "broker-ui", "brokerdemo"]
    assert Rule(point, client="prober").watches("prober")


@pytest.mark.parametrize("text", ["SaslAuthenticate:before:drop", "CreateTopics:before:NOT_CONTROLLER"])
def test_a_group_is_rejected_for_a_request_that_names_none(text):
    with pytest.raises(ValueError, match="group='billing' is not valid"):
        Rule(Point.parse(text), group="billing")


@pytest.mark.parametrize("name", LEGAL_ERRORS)
def test_every_legal_error_reaches_the_client_in_every_version(name):
    (api,) = (api for api in SERVED.by_key.values() if api.name == name)
    assert api in HANDLERS
    for error in map(ErrorCode.__getitem__, {error for errors in LEGAL_ERRORS[name] for error in errors}):
        for version in range(api.first_version, api.last_version + 1):
            request = Request(api, version, 1, "shop", example(api.request, version, count(1), full=True))
            chunks = []
            api.write_response(version, request.rejected(error), chunks)
            assert set(error_codes(api.read_response(version, memoryview(b"".join(chunks))))) == {error}


def test_no_action_is_recommended_for_an_error_that_none_causes() -> None:
    with pytest.raises(ValueError, match="cannot be injected") as refused:
        Point.parse("Fetch:before:CORRUPT_MESSAGE")
    assert "expel" not in str(refused.value)
