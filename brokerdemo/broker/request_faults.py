"""Injects request faults in a broker: finds the rule that matches a request, and carries out its action.

The supervisor sends the armed rules through the fault table. With no rules armed, the cost per request is one check.

The broker reports each triggered fault (a strike) as an event. It never kills a process itself. For `kill_broker` it
stops with SIGSTOP at the exact request and the supervisor kills it, so the kill is an ordinary fault with a timeline.
For `kill_client` it holds the connection until the client is dead.
"""

import os
import signal
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import trio

from brokerdemo.broker.connection import REQUEST_FAULTS, PendingResponse
from brokerdemo.broker.kafka_apis import KafkaApis
from brokerdemo.broker.request_tally import Tally
from brokerdemo.broker.timers import monotonic_ms, wall_ms
from brokerdemo.kafka.api.fetch import FetchRequest, FetchResponse
from brokerdemo.kafka.api.group_membership import TRANSACTION, FindCoordinatorRequest, MemberIdentity
from brokerdemo.kafka.api.group_offsets import OffsetFetchRequest
from brokerdemo.kafka.api.produce import ACKS_ALL, ProduceRequest, ProduceResponse, TopicProduceData
from brokerdemo.kafka.error_responses import error_response, rejected_topics
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.request_faults import Action, Point, RequestFacts, Rule, unmet_condition
from brokerdemo.kafka.server_connection import Request

Serve = Callable[[], None]
"""A callback that runs the request's normal handler."""
_RESPOND_AT_ONCE = (Action.THROTTLE, Action.KILL_LEADER_AHEAD)


class _ArmedRule(NamedTuple):
    name: str
    rule: Rule
    tally: Tally


def apply(rows: list[Mapping[str, Any]] | None) -> None:
    """Replace the armed rules of this process. Called by the thread that follows the fault table."""
    armed = [
        _ArmedRule(
            row["rule"],
            Rule(Point.parse(row["at"]), row["group"], row["client"], row["times"]),
            Tally(Path(row["tally"])),
        )
        for row in rows or ()
    ]
    REQUEST_FAULTS.serve = partial(_serve, armed) if armed else None


def _serve(armed: list[_ArmedRule], apis: KafkaApis, request: Request, pending: PendingResponse, serve: Serve) -> None:
    """Count the request against every armed rule, then apply the oldest rule that is due, or serve it normally."""
    if isinstance(request.body, FetchRequest) and request.body.replica.replica_id >= 0:
        serve()  # faults apply to clients, not to replication
        return
    facts = _facts(apis, request)
    strike: _Strike | None = None
    for name, rule, tally in armed:
        if not rule.watches(facts.client_id):
            continue
        entry = facts._asdict()
        if rule.selects(facts):
            if lacks := unmet_condition(rule.point, facts) or _missing_state(apis, rule.point, request.body):
                entry["lacks"] = lacks
            elif rule.strikes(tally.count()) and strike is None:
                strike = _Strike(apis, request, pending, serve, _ArmedRule(name, rule, tally), facts)
                continue
        tally.record(entry)
    if strike is None:
        serve()
    else:
        strike.begin()


def _facts(apis: KafkaApis, request: Request) -> RequestFacts:
    body = request.body
    groups = [body.group_id] if getattr(body, "group_id", "") else []
    topics = getattr(body, "topics", None) or []
    transactional = bool(getattr(body, "transactional_id", None))
    match body:
        case ProduceRequest():
            topics = body.topic_data
        case OffsetFetchRequest():
            groups = [group.group_id for group in body.all_groups]
            topics = [topic for group in body.all_groups for topic in group.topics or ()]
        case FindCoordinatorRequest():
            transactional = body.key_type == TRANSACTION
            groups = [] if transactional else body.all_keys
    names = [_topic_name(apis, topic) for topic in topics] + (getattr(body, "topic_names", None) or [])
    acks = getattr(body, "acks", None)
    return RequestFacts(request.api.name, request.client_id or "", tuple(names), tuple(groups), acks, transactional)


def _topic_name(apis: KafkaApis, topic: Any) -> str:
    """Return the name of a topic that a request identifies by name or by id."""
    name = getattr(topic, "name", None) or getattr(topic, "topic", None)
    return name or apis.metadata.names.get(getattr(topic, "topic_id", b""), "")


def _missing_state(apis: KafkaApis, point: Point, body: Any) -> str:
    """Return the precondition that an `expel` or `expire` fault is missing, or "" if it can be applied."""
    if point.action is Action.EXPEL and not _members_to_expel(apis, body):
        return "a member of its group"
    if point.action is Action.EXPIRE:
        shard = apis.transactions.now(body.transactional_id)
        transaction = None if isinstance(shard, ErrorCode) else shard.transactions.get(body.transactional_id)
        if transaction is None or not transaction.can_time_out:
            return "an open transaction"
    return ""


def _members_to_expel(apis: KafkaApis, body: Any) -> list[str]:
    """Return the group member that sent the request, or all members if the request has no member id."""
    shard = apis.groups.now(body.group_id)
    group = None if isinstance(shard, ErrorCode) else shard.groups.get(body.group_id)
    return [member for member in (group.members if group else ()) if body.member_id in ("", member)]


class _Strike:
    """Carries out one fault on one request."""

    def __init__(
        self,
        apis: KafkaApis,
        request: Request,
        pending: PendingResponse,
        serve: Serve,
        armed: _ArmedRule,
        facts: RequestFacts,
    ) -> None:
        self._apis = apis
        self._request = request
        self._pending = pending
        self._serve = serve
        self._armed = armed
        self._point = armed.rule.point
        self._facts = facts

    def begin(self) -> None:
        """Apply the fault now or, for an "after" rule, serve the request and apply it when the response is ready."""
        point, acks = self._point, self._facts.acks
        if point.action is Action.ERROR and isinstance(self._request.body, ProduceRequest):
            self._reject_records(self._request.body)
        elif not point.after:
            self._strike(self._serve)
        elif acks == 0 or (point.action is Action.KILL_LEADER_AHEAD and acks == ACKS_ALL):
            # Do not wait for the response: there is none, or it would have to wait for the followers.
            self._serve()
            self._strike(lambda: None)
        else:
            self._pending.intercept = self._strike_response
            self._serve()

    def _strike_response(self, response: Any) -> None:
        if self._apis.request_log is not None and self._point.action not in _RESPOND_AT_ONCE:
            self._apis.request_log.withheld(self._request, response)
        if self._point.action is Action.THROTTLE:
            response.throttle_time_ms = self._point.ms
            if isinstance(response, FetchResponse):
                response.responses = []  # as in Kafka, a throttled fetch returns no records
        self._strike(partial(self._pending.answer, response))

    def _strike(self, proceed: Callable[[], None]) -> None:
        """Carry out the action. `proceed` does what would have happened next without the fault."""
        point, connection = self._point, self._pending.connection
        self._report()
        match point.action:
            case Action.DROP:
                connection.end()
            case Action.ERROR:
                self._pending.answer(error_response(self._request, ErrorCode[point.error]))
            case Action.DELAY:
                self._apis.timers.call_at(trio.current_time() + point.ms / 1000, proceed)
            case Action.THROTTLE:
                connection.mute(point.ms / 1000)
                proceed()
            case Action.KILL_CLIENT:
                connection.discard_requests()
            case Action.KILL_BROKER:
                self._stop_process()
            case Action.KILL_LEADER_AHEAD:
                proceed()  # Followers are answered by another task, which never runs again.
                self._stop_process()
            case Action.EXPEL:
                self._expel(self._request.body)
                proceed()
            case Action.EXPIRE:
                self._expire(self._request.body.transactional_id)
                proceed()

    def _report(self) -> None:
        facts, point = self._facts, self._point
        self._armed.tally.record({**facts._asdict(), "struck": True})
        if self._apis.request_log is not None:
            self._apis.request_log.struck(self._request, self._pending.connection.address, point)
        self._apis.channel.emit(
            "request_fault_struck",
            rule=self._armed.name, at=str(point), client_id=facts.client_id, topics=facts.topics, groups=facts.groups,
        )  # fmt: skip

    def _reject_records(self, body: ProduceRequest) -> None:
        """Return the error for the selected topic of a Produce request, and serve its other topics."""
        error = ErrorCode[self._point.error]
        selected = [topic for topic in body.topic_data if self._point.topic in ("", topic.name)]
        rejected = rejected_topics(selected, error)
        names = {topic.name for topic in selected}

        def respond(response: ProduceResponse) -> None:
            response.responses = [topic for topic in response.responses if topic.name not in names] + rejected
            self._report()
            self._pending.answer(response)

        if not self._point.after:
            body.topic_data = [topic for topic in body.topic_data if topic.name not in names]
            self._note_rejection(selected, error)
        self._pending.intercept = respond
        self._serve()

    def _note_rejection(self, topics: list[TopicProduceData], error: ErrorCode) -> None:
        """Remember the rejection, so that batches already in flight behind these fail too, as with a real error."""
        for topic in topics:
            for data in topic.partition_data:
                if replica := self._apis.replica_manager.replicas.get((topic.name, data.index)):
                    self._apis.rejected.note(topic.name, data.index, data.records or b"", error, replica.log.producers)

    def _expel(self, body: Any) -> None:
        """Remove members from their group, as a session timeout would."""
        shard = self._apis.groups.now(body.group_id)
        assert not isinstance(shard, ErrorCode)
        group = shard.groups[body.group_id]
        for member_id in _members_to_expel(self._apis, body):
            group.leave(MemberIdentity(member_id=member_id), monotonic_ms())
        self._apis.groups.process_outputs(shard, group)

    def _expire(self, transactional_id: str) -> None:
        shard = self._apis.transactions.now(transactional_id)
        assert not isinstance(shard, ErrorCode)
        transaction = shard.transactions[transactional_id]
        transaction.time_out(wall_ms())
        self._apis.transactions.process_outputs(shard, transaction)

    def _stop_process(self) -> None:
        """Stop this process until the supervisor kills it, so that nothing after the faulted request takes effect."""
        self._apis.channel.send_now()
        os.kill(os.getpid(), signal.SIGSTOP)
