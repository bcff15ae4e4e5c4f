"""Request faults: what can happen to a single Kafka request, and which of these outcomes Apache Kafka can produce.

A fault is written as a *point*, `REQUEST#NTH:WHEN:FAULT[@TOPIC]`. For example, `Produce#3:after:drop` closes the
connection after the third Produce request has taken effect, so the client never sees the response.

`LEGAL_ERRORS` follows the source of Apache Kafka 4.3: KafkaApis, Partition, GroupCoordinatorService,
CoordinatorOperationExceptionHelper and TransactionStateManager. Where an error describes the state of a group or a
log, such as REBALANCE_IN_PROGRESS, the broker first brings that state about. UNKNOWN_MEMBER_ID and PRODUCER_FENCED are
not in the table: the broker returns them by itself after the actions `expel` and `expire`.
"""

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from fnmatch import fnmatchcase
from typing import Final, Literal, NamedTuple, Self
lazy from difflib import get_close_matches

from brokerdemo.common.durations import format_ms, parse_ms
from brokerdemo.kafka.client_ids import is_internal_client
from brokerdemo.kafka.transaction_versions import V2, transaction_version
lazy from brokerdemo.kafka.resources import ResourceType
lazy from brokerdemo.kafka.server_connection import Request

DURATION_MS_MAX: Final = 3_600_000
KILL_CLIENT_AFTER_MS: Final = 250
"""The default delay between holding a client's request and killing the client.

It lets the client finish everything that does not depend on the response, so that the outcome does not depend on a race
with its other connections.
"""
STOP_CLIENT_HOLD_MS: Final = 1500
"""The default time for which a request is held after SIGTERM. A client that exits sooner has not waited for it."""
IDLE_MS: Final = 200
"""The default time for which a connection must be idle before `disconnect` closes it."""
KAFKA_OUTAGE_MS: Final = 10_000
"""How long Apache Kafka takes to replace a dead broker: `broker.session.timeout.ms`, and a second for the election."""
INPUT: Final = "Input"
"""The request name of the points at which `explore` feeds an odd record instead of injecting a fault."""


class Action(StrEnum):
    """What a request fault does to the request that triggers it."""

    DROP = "drop"
    ERROR = "error"
    DELAY = "delay"
    THROTTLE = "throttle"
    KILL_BROKER = "kill_broker"
    KILL_LEADER_AHEAD = "kill_leader_ahead"
    KILL_CLIENT = "kill_client"
    EXPEL = "expel"
    EXPIRE = "expire"
    HOLD = "hold"
    DISCONNECT = "disconnect"
    STOP_CLIENT = "stop_client"
    PAUSE_CLIENT = "pause_client"
    SECOND_INSTANCE = "second_instance"
    NULL_VALUE = "null_value"
    EMPTY_VALUE = "empty_value"
    UNPARSABLE_VALUE = "unparsable_value"
    ABORTED_TRANSACTION = "aborted_transaction"
    OFFSET_GAP = "offset_gap"

    @property
    def traits(self) -> ActionTraits:
        return ACTIONS[self]


@dataclass(frozen=True, slots=True, kw_only=True)
class ActionTraits:
    """Where an action can be injected, which duration it takes, and how it is described."""

    before: str | None = None
    """The effect of the action before the request takes effect, or None if it cannot be injected then."""
    after: str | None = None
    """The effect of the action after the request has taken effect, or None if it cannot be injected then."""
    only_at: tuple[str, ...] | None = None
    """The requests into which the action can be injected, or None for all."""
    duration: Literal["none", "optional", "required"] = "none"
    default_ms: int = 0
    signals_client: bool = False
    holds: bool = False
    """True if it holds a request or its response until another process releases it."""
    kills_broker: bool = False
    help: tuple[HelpRow, ...] = ()
    """Its rows in `brokerdemo on --help`. An action that only `explore` can take has none."""

    def sentence(self, *, after: bool) -> str | None:
        return self.after if after else self.before


class HelpRow(NamedTuple):
    text: str
    duration: str = ""
    """An example of a duration, if the row is about the action with one."""
    only_before: bool = False


class LegalErrors(NamedTuple):
    """The names of the errors that Kafka can return for a valid request of one API."""

    before: tuple[str, ...] = ()
    """Transient errors of a request that had no effect."""
    after: tuple[str, ...] = ()
    """Transient errors of a request that took effect."""
    lasting: tuple[str, ...] = ()
    """Errors that persist across retries, or that clients do not retry. The request had no effect."""


_MOVED = ("NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE")
_COORDINATOR = ("NOT_COORDINATOR", "COORDINATOR_LOAD_IN_PROGRESS", "COORDINATOR_NOT_AVAILABLE")
_CONCURRENT = "CONCURRENT_TRANSACTIONS"
_TRANSACTION = (*_COORDINATOR, _CONCURRENT)
_LEADER = ("NOT_LEADER_OR_FOLLOWER", "UNKNOWN_LEADER_EPOCH", "KAFKA_STORAGE_ERROR", "OFFSET_NOT_AVAILABLE")
_UNKNOWN, _REBALANCING = "UNKNOWN_TOPIC_OR_PARTITION", "REBALANCE_IN_PROGRESS"
REBALANCE_ERRORS: Final = (_REBALANCING, "ILLEGAL_GENERATION")
STALE_EPOCH: Final = "STALE_MEMBER_EPOCH"
EXPIRED_ID: Final = "INVALID_PRODUCER_ID_MAPPING"
IMPLICIT_ADDS: Final = ("Produce", "TxnOffsetCommit")
"""The requests that add their partitions to a transaction in version 2 of the transaction protocol."""
CONTROLLER_REQUESTS: Final = (
    "CreateTopics",
    "DeleteTopics",
    "CreatePartitions",
    "ElectLeaders",
    "AlterPartitionReassignments",
    "ListPartitionReassignments",
)
"""The admin requests that only the controller serves in Kafka's ZooKeeper mode. Here, every broker does."""
AUTHENTICATE: Final = "SaslAuthenticate"
_TOPIC, _GROUP = "TOPIC_AUTHORIZATION_FAILED", "GROUP_AUTHORIZATION_FAILED"
_TRANSACTIONAL_ID = "TRANSACTIONAL_ID_AUTHORIZATION_FAILED"
_ERRORS_OF_A_TOPIC = (_TOPIC, _UNKNOWN, "UNSTABLE_OFFSET_COMMIT")

LEGAL_ERRORS: Final[Mapping[str, LegalErrors]] = {
    "Produce": LegalErrors(
        ("NOT_LEADER_OR_FOLLOWER", "NOT_ENOUGH_REPLICAS", "KAFKA_STORAGE_ERROR", _UNKNOWN, _CONCURRENT),
        ("REQUEST_TIMED_OUT", "NOT_ENOUGH_REPLICAS_AFTER_APPEND", "NOT_LEADER_OR_FOLLOWER"),
        ("MESSAGE_TOO_LARGE", _TOPIC, _TRANSACTIONAL_ID),
    ),
    "Metadata": LegalErrors(("LEADER_NOT_AVAILABLE", _UNKNOWN), lasting=(_TOPIC,)),
    "Fetch": LegalErrors((*_LEADER, _UNKNOWN, "FENCED_LEADER_EPOCH"), lasting=(_TOPIC, "OFFSET_OUT_OF_RANGE")),
    "ListOffsets": LegalErrors((*_LEADER, _UNKNOWN, "LEADER_NOT_AVAILABLE"), lasting=(_TOPIC,)),
    "FindCoordinator": LegalErrors(("COORDINATOR_NOT_AVAILABLE",), lasting=(_GROUP, _TRANSACTIONAL_ID)),
    "JoinGroup": LegalErrors(_COORDINATOR, lasting=(_GROUP,)),
    "SyncGroup": LegalErrors((*_MOVED, *REBALANCE_ERRORS), lasting=(_GROUP,)),
    "Heartbeat": LegalErrors((*_MOVED, *REBALANCE_ERRORS), lasting=(_GROUP,)),
    "LeaveGroup": LegalErrors(_COORDINATOR, lasting=(_GROUP,)),
    "ConsumerGroupHeartbeat": LegalErrors(_COORDINATOR, _MOVED, (_GROUP, _TOPIC)),
    "OffsetFetch": LegalErrors((*_COORDINATOR, "UNSTABLE_OFFSET_COMMIT", STALE_EPOCH), lasting=(_GROUP,)),
    "OffsetCommit": LegalErrors((*_COORDINATOR, *REBALANCE_ERRORS, STALE_EPOCH, _UNKNOWN), _MOVED, (_GROUP, _TOPIC)),
    "InitProducerId": LegalErrors(_TRANSACTION, _MOVED, (_TRANSACTIONAL_ID, "CLUSTER_AUTHORIZATION_FAILED")),
    "AddPartitionsToTxn": LegalErrors((*_TRANSACTION, _UNKNOWN), _MOVED, (_TRANSACTIONAL_ID, _TOPIC, EXPIRED_ID)),
    "AddOffsetsToTxn": LegalErrors(_TRANSACTION, _MOVED, (_TRANSACTIONAL_ID, _GROUP, EXPIRED_ID)),
    "TxnOffsetCommit": LegalErrors(
        (*_TRANSACTION, "ILLEGAL_GENERATION", _UNKNOWN), _MOVED, (_TRANSACTIONAL_ID, _GROUP, _TOPIC)
    ),
    "EndTxn": LegalErrors(_TRANSACTION, _MOVED, (_TRANSACTIONAL_ID,)),
    **dict.fromkeys(CONTROLLER_REQUESTS, LegalErrors(("NOT_CONTROLLER",))),
    AUTHENTICATE: LegalErrors(lasting=("SASL_AUTHENTICATION_FAILED",)),
    "OffsetForLeaderEpoch": LegalErrors(),  # only connection and process faults
}
"""The APIs that faults can be injected into, each with the errors of Kafka that can be injected there."""

ACTIONS: Final[Mapping[Action, ActionTraits]] = {
    Action.DROP: ActionTraits(
        before="the request is lost",
        after="it takes effect, and the response is lost",
        help=(HelpRow("close the connection"),),
    ),
    Action.ERROR: ActionTraits(
        before="it is rejected with {error}",
        after="it takes effect, and the response is {error}",
        duration="optional",
        help=(
            HelpRow("respond with this Kafka error code"),
            HelpRow("the same, and to all retries for that long", "5s", only_before=True),
        ),
    ),
    Action.DELAY: ActionTraits(
        before="it takes effect {duration} late",
        after="it takes effect, and the response is {duration} late",
        duration="required",
        help=(HelpRow("delay the request or the response", "3s"),),
    ),
    Action.HOLD: ActionTraits(
        before="the request is held",
        after="it takes effect, and the response is held",
        holds=True,
        help=(HelpRow("hold the request or response until `heal`"),),
    ),
    Action.DISCONNECT: ActionTraits(
        after="the connection is closed once it is idle",
        duration="optional",
        default_ms=IDLE_MS,
        help=(HelpRow("close the connection once it is idle"),),
    ),
    Action.THROTTLE: ActionTraits(
        after="the client is throttled for {duration}",
        duration="required",
        help=(HelpRow("throttle the client, as a quota does", "3s"),),
    ),
    Action.KILL_BROKER: ActionTraits(
        before="the broker is killed before it takes effect",
        after="it takes effect, and the broker is killed before it responds",
        duration="optional",
        kills_broker=True,
        help=(
            HelpRow("kill the broker that received the request"),
            HelpRow("the same, and its failover takes that long", "10s"),
        ),
    ),
    Action.KILL_LEADER_AHEAD: ActionTraits(
        after="the leader appends it, and is killed before its followers fetch",
        only_at=("Produce",),
        kills_broker=True,
        help=(HelpRow("kill the leader before its followers fetch"),),
    ),
    Action.KILL_CLIENT: ActionTraits(
        before="the request is held until the client is killed",
        after="it takes effect, and the client is killed before the response",
        duration="optional",
        default_ms=KILL_CLIENT_AFTER_MS,
        signals_client=True,
        help=(HelpRow("hold the request or response, and kill --pid"),),
    ),
    Action.STOP_CLIENT: ActionTraits(
        before="the request is held, and the client gets SIGTERM",
        after="the response is held, and the client gets SIGTERM",
        duration="optional",
        default_ms=STOP_CLIENT_HOLD_MS,
        signals_client=True,
        holds=True,
        help=(HelpRow("the same, with SIGTERM instead of SIGKILL"),),
    ),
    Action.PAUSE_CLIENT: ActionTraits(
        before="the request is held, and the client is paused",
        after="the response is held, and the client is paused",
        duration="optional",
        signals_client=True,
        holds=True,
        help=(HelpRow("the same, but pause --pid for that long", "9s"),),
    ),
    Action.EXPEL: ActionTraits(
        before="the member is first removed from its group",
        only_at=("OffsetCommit", "TxnOffsetCommit", "Heartbeat", "SyncGroup", "ConsumerGroupHeartbeat"),
        help=(HelpRow("remove the member from its group"),),
    ),
    Action.EXPIRE: ActionTraits(
        before="the transaction first times out",
        only_at=("EndTxn", "AddPartitionsToTxn", "AddOffsetsToTxn", *IMPLICIT_ADDS),
        help=(HelpRow("time out the open transaction"),),
    ),
    Action.SECOND_INSTANCE: ActionTraits(before="the request is held, and a second instance joins", holds=True),
    Action.NULL_VALUE: ActionTraits(before="a record has no value", only_at=(INPUT,)),
    Action.EMPTY_VALUE: ActionTraits(before="a record has an empty value", only_at=(INPUT,)),
    Action.UNPARSABLE_VALUE: ActionTraits(before="a record is neither UTF-8 nor JSON", only_at=(INPUT,)),
    Action.ABORTED_TRANSACTION: ActionTraits(before="a record belongs to an aborted transaction", only_at=(INPUT,)),
    Action.OFFSET_GAP: ActionTraits(before="a transaction marker leaves a gap in the offsets", only_at=(INPUT,)),
}
"""Every action, in the order of the help."""
SIGNALS_CLIENT: Final = tuple(action for action in Action if action.traits.signals_client)
HOLDS: Final = tuple(action for action in Action if action.traits.holds)
ODD_INPUTS: Final = tuple(action for action in Action if action.traits.only_at == (INPUT,))
_POINT = re.compile(r"(\w+)(?:#(\d{1,9}))?:(before|after):(\w+)(?:=([^@]+))?(?:@(.+))?")


@dataclass(frozen=True, slots=True)
class Point:
    """A fault at the `nth` request of a kind, before or `after` the request takes effect.

    `ms` is the duration of a delay, a throttle, an error, a pause or a killed broker's outage, or how long the action
    waits: before it kills a client or closes an idle connection, or after SIGTERM before it releases the request. With
    a `topic`, only requests that name this topic count. Raises `ValueError` for a fault that Kafka cannot produce.
    """

    request: str
    action: Action
    after: bool = False
    nth: int = 1
    error: str = ""
    ms: int = 0
    topic: str = ""

    def __post_init__(self) -> None:
        traits = self.action.traits
        if self.action not in ODD_INPUTS:
            _require_one_of(self.request, LEGAL_ERRORS, f"no fault can strike the request {self.request!r}")
        if self.nth < 1:
            raise ValueError(f"nth={self.nth!r} is not valid: requests are counted from 1")
        if traits.only_at is not None and self.request not in traits.only_at:
            raise ValueError(f"{self.action} cannot strike {self.request}, only {', '.join(traits.only_at)}")
        if traits.sentence(after=self.after) is None:
            raise ValueError(f"{self.action} happens {'before' if self.after else 'after'} the request takes effect")
        if self.request == AUTHENTICATE and self.action is Action.THROTTLE:
            raise ValueError(f"throttle cannot strike {AUTHENTICATE}, whose response has no throttle time; use delay")
        if self.request == AUTHENTICATE and self.topic:
            raise ValueError(f"topic={self.topic!r} is not valid: {AUTHENTICATE} names no topic; select a client id")
        if traits.duration == "required" and not self.ms:
            raise ValueError(f"{self.action} needs a duration, such as {self.action}=3s")
        if traits.duration == "none" and self.ms:
            raise ValueError(f"{self._what} has no duration")
        if not 0 <= self.ms <= DURATION_MS_MAX:
            raise ValueError(f"the duration of {self.action} is at most {format_ms(DURATION_MS_MAX)}")
        if self.action is Action.ERROR:
            self._check_error()

    def _check_error(self) -> None:
        legal = LEGAL_ERRORS[self.request]
        allowed = legal.after if self.after else legal.before + legal.lasting
        if self.error not in allowed:
            requests = [name for name, errors in LEGAL_ERRORS.items() if self.error in errors.before + errors.lasting]
            hint = ""
            if requests:
                hint = f". It can be injected before {', '.join(requests)}"
            elif self.error in ("UNKNOWN_MEMBER_ID", "PRODUCER_FENCED", "INVALID_PRODUCER_EPOCH"):
                hint = ". It comes from changing a state, with expel or expire"
            raise ValueError(
                f"{self.error} cannot be injected {self._when} {self.request} takes effect; "
                f"the legal errors there are: {', '.join(allowed) or 'none'}{hint}"
            )

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a point such as `Produce#3:after:drop`, the inverse of `str()`. `#NTH` defaults to 1."""
        match = _POINT.fullmatch(text.strip())
        if match is None:
            raise ValueError(f"{text!r} is not REQUEST#NTH:before|after:FAULT, such as 'Produce#3:after:drop'")
        request, nth, when, fault, duration, topic = match.groups(default="")
        error = fault if fault.isupper() else ""
        if not error:
            _require_one_of(fault, [action for action in Action if action is not Action.ERROR], f"no fault {fault!r}")
        action = Action.ERROR if error else Action(fault)
        return cls(request, action, when == "after", int(nth or 1), error, parse_ms(duration) if duration else 0, topic)

    def __str__(self) -> str:
        duration = f"={format_ms(self.ms)}" if self.ms else ""
        topic = f"@{self.topic}" if self.topic else ""
        return f"{self.request}#{self.nth}:{self._when}:{self._what}{duration}{topic}"

    @property
    def _when(self) -> str:
        return "after" if self.after else "before"

    @property
    def _what(self) -> str:
        return self.error or self.action

    @property
    def effect(self) -> str:
        """The fault's effect as a clause, such as `it is rejected with NOT_COORDINATOR`."""
        template = self.action.traits.sentence(after=self.after)
        assert template is not None
        sentence = template.format(error=self.error, duration=format_ms(self.ms))
        if self.outage_ms:
            return f"{sentence}; the failover takes {format_ms(self.outage_ms)}"
        if self.error and self.ms:
            retries = "these records" if self.persists_for_records else "its retries"
            return f"{sentence}, and so are {retries} for {format_ms(self.ms)}"
        return sentence

    def concerns(self, topic: str) -> bool:
        """Return whether the point applies to a topic. Its own `topic` may be empty, or have `*` as a wildcard."""
        return fnmatchcase(topic, self.topic or "*")

    @property
    def rejects_topics(self) -> bool:
        """True if Kafka returns the error for single topics, so that the others of the request are served.

        For example, a commit gets TOPIC_AUTHORIZATION_FAILED for one topic, but NOT_COORDINATOR for all of them.
        """
        is_of_topics = self.request in ("Fetch", "ListOffsets", "Metadata") or self.error in _ERRORS_OF_A_TOPIC
        return is_of_topics and self.request != "ConsumerGroupHeartbeat"

    @property
    def persists_for_records(self) -> bool:
        """True if the error belongs to a record, so that only requests with that record get it again."""
        return self.error == "MESSAGE_TOO_LARGE"

    @property
    def is_lasting(self) -> bool:
        """True if a few retries cannot overcome the fault, so that a correct program may exit because of it."""
        if self.action is Action.ERROR:
            return bool(self.ms) or self.error in LEGAL_ERRORS[self.request].lasting
        return self.action is Action.EXPIRE

    @property
    def outage_ms(self) -> int:
        """How long a killed broker is not replaced, as in `kill_broker=10s`, or 0 if the cluster's timing applies."""
        return self.ms if self.action is Action.KILL_BROKER else 0

    @property
    def kills_broker(self) -> bool:
        return self.action.traits.kills_broker

    @property
    def duration_ms(self) -> int:
        """`ms`, or else the default of the action."""
        return self.ms or self.action.traits.default_ms

    def as_python(self, client: str = "") -> str:
        """Return the line of a test that injects this fault, for all clients or for one client id; "" for odd input."""
        if self.request == INPUT:
            return ""
        selection = [f'"{self.request}"']
        if client:
            selection.append(f"client={json.dumps(client)}")
        if self.topic:
            selection.append(f'topic="{self.topic}"')
        if self.nth > 1:
            selection.append(f"nth={self.nth}")
        method, arguments = self._method_call()
        return f"with brokers.on({', '.join(selection)}).{method}({', '.join(arguments)}):"

    def _method_call(self) -> tuple[str, list[str]]:
        """Return the method of `SelectedRequest` that injects this fault, and the source text of its arguments."""
        duration = f'"{format_ms(self.ms)}"' if self.ms else ""
        before = "" if self.after else "after=False"

        def duration_as(keyword: str) -> str:
            return f"{keyword}={duration}" if duration else ""

        method, arguments = self.action.value, []
        match self.action:
            case Action.DROP:
                method = "drop_reply" if self.after else "drop_request"
            case Action.ERROR:
                arguments = [f'"{self.error}"', "after=True" if self.after else "", duration_as("duration")]
            case Action.DELAY | Action.THROTTLE | Action.DISCONNECT:
                arguments = [duration, before]
            case Action.KILL_BROKER:
                arguments = [duration_as("outage"), before]
            case Action.KILL_CLIENT | Action.STOP_CLIENT:
                arguments = ["process", before, duration_as("delay")]
            case Action.PAUSE_CLIENT:
                arguments = ["process", duration or '"60s"', before]
            case Action.HOLD | Action.SECOND_INSTANCE:
                method, arguments = "hold", [before]
        return method, [argument for argument in arguments if argument]


def _require_one_of(name: str, known: Iterable[str], problem: str) -> None:
    names = [str(choice) for choice in known]
    if name not in names:
        similar = get_close_matches(str(name), names, n=1)
        raise ValueError(f"{problem}; " + (f"did you mean {similar[0]}?" if similar else f"use {', '.join(names)}"))


class RequestFacts(NamedTuple):
    """The properties of a request that decide whether a rule counts it."""

    request: str
    client_id: str
    topics: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    acks: int | None = None
    """The `acks` of a Produce request, or None for any other request."""
    transactional: bool = False
    """True if the request has a transactional id."""
    version: int = 0
    """The version of the request."""

    @classmethod
    def of(cls, request: Request, topic_names: Mapping[bytes, str]) -> Self:
        """Describe a request. `topic_names` has the name of each topic id."""
        resources = [resource.resolved(topic_names) for resource in request.body.named_resources(request.version)]
        names = {kind: tuple(it.name for it in resources if it.type is kind) for kind in ResourceType}
        return cls(
            request.api.name,
            request.client_id or "",
            topics=names[ResourceType.TOPIC],
            groups=tuple(filter(None, names[ResourceType.GROUP])),
            acks=request.body.acks if request.api.name == "Produce" else None,
            transactional=any(names[ResourceType.TRANSACTIONAL_ID]),
            version=request.version,
        )


def unmet_condition(point: Point, facts: RequestFacts) -> str:
    """Return what the request would need for Kafka to produce this fault, such as "acks=all"; or "" if it can."""
    needs_response = point.action in (Action.ERROR, Action.THROTTLE) or (
        point.action in (Action.DROP, Action.DELAY, *HOLDS) and point.after
    )
    if facts.acks == 0 and needs_response:
        return "a response, which acks=0 does not have"
    waits_for_replicas = point.error == "NOT_ENOUGH_REPLICAS" or (point.action is Action.ERROR and point.after)
    if facts.acks == 1 and waits_for_replicas:
        return "acks=all"
    only_transactional = point.error == _TRANSACTIONAL_ID or (
        point.request == "InitProducerId" and point.error in (*_MOVED, _CONCURRENT)
    )
    if only_transactional and not facts.transactional:
        return "a transactional id"
    reaches_coordinator = facts.transactional and transaction_version(facts.request, facts.version) == V2
    if point.request in IMPLICIT_ADDS and (point.action is Action.EXPIRE or point.error == _CONCURRENT):
        return "" if reaches_coordinator else "version 2 of the transaction protocol (--kafka-version 4)"
    if point.error in (_GROUP, "CLUSTER_AUTHORIZATION_FAILED") and not facts.groups and facts.transactional:
        return "no transactional id"
    return ""


@dataclass(frozen=True, slots=True)
class Rule:
    """A fault point that is armed in a cluster. It applies to `times` matching requests, from the `nth` on."""

    point: Point
    group: str = ""
    client: str = ""
    times: int = 1

    def __post_init__(self) -> None:
        if self.point.request == INPUT:
            raise ValueError(f"{self.point} is no fault at a request: only `explore --at` can feed odd input")
        if self.group and (self.point.request == AUTHENTICATE or self.point.error == "NOT_CONTROLLER"):
            raise ValueError(
                f"group={self.group!r} is not valid: {self.point.request} names no group; select a client id"
            )
        if self.times < 1:
            raise ValueError(f"times={self.times!r} is not valid: a fault strikes at least once")

    def watches(self, client_id: str) -> bool:
        """Return True if the rule considers this client. Internal clients count only when selected by name."""
        return client_id == self.client or not is_internal_client(client_id)

    def selects(self, facts: RequestFacts) -> bool:
        """Return True if the request matches the rule's API, topic, group and client id."""
        return (
            facts.request == self.point.request
            and self.client in ("", facts.client_id)
            and (not self.point.topic or any(map(self.point.concerns, facts.topics)))
            and self.group in ("", *facts.groups)
        )

    def __str__(self) -> str:
        selectors = {"group": self.group, "client": self.client, "times": self.times if self.times > 1 else ""}
        return " ".join([str(self.point), *(f"{name}={value}" for name, value in selectors.items() if value)])
