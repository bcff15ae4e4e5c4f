"""Reports what a broker does to a client as events: rejections, closed connections, rights, and a chosen replica."""

from time import monotonic
from typing import cast

from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.serving.required_rights import Right, Sender
from brokerdemo.common.samples import Credential
from brokerdemo.kafka.client_ids import is_internal_client
lazy from brokerdemo.common.event_types import (
    AccessDenied,
    CloseCause,
    ConnectionClosed,
    LoggedIn,
    LoginFailure,
    LoginRejected,
    ReadReplicaChosen,
    RightUsed,
    ShareGroupRejected,
)

REPEAT_AFTER_S = 1.0
DENIALS_MAX = 100  # in that time, because one request may name thousands of resources


class ClientNotices:
    """Emits each event at most once a second, because a rejected client may reconnect in a tight loop."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._since_s = 0.0
        self._emitted: set[str] = set()
        self._used: set[tuple[str, Right]] = set()

    def logged_in(self, client_id: str, credential: Credential, is_renewal: bool) -> None:
        fields = {"broker": self._channel.broker_id, "client_id": client_id, "is_renewal": is_renewal}
        self._emit(cast("LoggedIn", {"event": "logged_in", **fields, **credential}))

    def login_rejected(self, client_id: str, reason: str, cause: LoginFailure, principal: str = "") -> None:
        broker = self._channel.broker_id
        event: LoginRejected = {"event": "login_rejected", "broker": broker, "client_id": client_id, "reason": reason}
        self._emit({**event, "cause": cause, "principal": principal})

    def connection_closed(
        self, client_id: str, reason: str, cause: CloseCause | None = None, principal: str = ""
    ) -> None:
        event: ConnectionClosed = {
            "event": "connection_closed",
            "broker": self._channel.broker_id,
            "client_id": client_id,
            "reason": reason,
        }
        if cause is not None:
            event["cause"], event["principal"] = cause, principal
        self._emit(event)

    def share_group_rejected(self, client_id: str, group: str) -> None:
        broker = self._channel.broker_id
        self._emit({"event": "share_group_rejected", "broker": broker, "client_id": client_id, "group": group})

    def read_replica_chosen(self, client_id: str, rack: str, follower: int, partitions: list[str]) -> None:
        self._emit(
            {
                "event": "read_replica_chosen",
                "broker": self._channel.broker_id,
                "client_id": client_id,
                "rack": rack,
                "follower": follower,
                "partitions": partitions,
            }
        )

    def rights_needed(self, client_id: str, request: str, sender: Sender) -> None:
        """Report the rights that a request lacks, and those that its principal uses for the first time.

        The latter have no rate limit, and have left this process when the call returns.
        """
        principal, used_before = sender.principal, len(self._used)
        for right, is_granted in sender.needed.items():
            if is_granted and (principal, right) in self._used:
                continue
            fields = {"broker": self._channel.broker_id, "client_id": client_id, "principal": principal}
            fields |= {"operation": right.operation.title, "request": request}
            fields |= {"resource_type": right.resource_type.name.lower(), "resource": right.name}
            if is_granted:
                self._used.add((principal, right))
                self._channel.emit(cast("RightUsed", {"event": "right_used", **fields}))
            else:
                faults = sorted(sender.revoked[right])
                self._emit(cast("AccessDenied", {"event": "access_denied", **fields, "faults": faults}))
        if len(self._used) > used_before:
            self._channel.send_now()

    def _emit(
        self, event: LoggedIn | LoginRejected | ConnectionClosed | ShareGroupRejected | ReadReplicaChosen | AccessDenied
    ) -> None:
        if monotonic() > self._since_s + REPEAT_AFTER_S:
            self._since_s, self._emitted = monotonic(), set()
        key = repr(event)
        # Our own clients are never denied, so the id of a denied client proves nothing.
        is_denial = event["event"] == "access_denied"
        is_wanted = len(self._emitted) < DENIALS_MAX if is_denial else not is_internal_client(event["client_id"])
        if key not in self._emitted and is_wanted:
            self._emitted.add(key)
            self._channel.emit(event)
