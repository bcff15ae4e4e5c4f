"""The faults of a destination, the TCP server to which a program writes: their points, and what one run has shown.

The protocol is unknown. A *request* is whatever the program sends on a connection until the server sends something
back, which is the *reply*. One write may take several requests, such as BEGIN, INSERT and COMMIT, and their number
depends on how the input is batched. So a service first gets half of its input, and then a single record, the *probe*.
Requests are counted from the probe on, which gives each step of a write the same number in every run: for example,
BEGIN is always request 1, INSERT request 2 and COMMIT request 3.

A server such as syslog never replies. What the program sends to it for one batch of input is then one request.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from brokerdemo.common.durations import format_ms
from brokerdemo.kafka.request_faults import DURATION_MS_MAX, Action, Point
from brokerdemo.testing.harness.zookeeper import points as zookeeper_points

DESTINATION: Final = "Destination"
"""The request name of the points at a destination."""
REFUSED: Final = "CONNECTION_REFUSED"
PORT_MAX: Final = 65_535
_EFFECTS: Final = {
    (Action.KILL_CLIENT, False): "all data for the destination is held for {duration}, and the program is killed",
    (Action.DROP, True): "the request takes effect, and the connection closes before the reply",
    (Action.ERROR, False): "the destination closes its connections, and refuses new ones for {duration}",
}
"""The description of each valid (action, `after`) pair."""


@dataclass(frozen=True, slots=True)
class DestinationPoint(Point):
    """A fault at the `nth` request to the destination."""

    def __post_init__(self) -> None:
        """Raise ValueError unless this is one of the three faults in `_EFFECTS`, with a valid number and duration."""
        if self.nth < 1:
            raise ValueError(f"nth={self.nth!r} is not valid: requests are counted from 1")
        if (self.action, self.after) not in _EFFECTS or self.error not in ("", REFUSED) or self.topic:
            valid = f"before:kill_client=2s, after:drop or before:{REFUSED}=4s"
            raise ValueError(f"{self} is not a fault of a destination; use {valid}")
        if self.error and not self.ms:
            raise ValueError(f"{REFUSED} needs a duration, such as {REFUSED}=4s")
        ms_max = 0 if self.action is Action.DROP else DURATION_MS_MAX  # a dropped reply has no duration
        if self.ms > ms_max:
            raise ValueError(f"{self._what} cannot last {format_ms(self.ms)}")

    @property
    def effect(self) -> str:
        return _EFFECTS[self.action, self.after].format(duration=format_ms(self.duration_ms))

    @property
    def is_lasting(self) -> bool:
        """Always true: many database clients do not reconnect, so a correct program may exit at any of these faults."""
        return True

    def as_python(self, client: str = "") -> str:
        """Return an empty string, because no fixture injects these faults."""
        return ""


def parse_point(text: str) -> Point:
    """Parse a point at a Kafka request, a ZooKeeper request or the destination. Raises ValueError."""
    if re.match(f"{DESTINATION}[#:]", text.strip()):
        return DestinationPoint.parse(text)
    return zookeeper_points.parse_point(text)


def parse_destination(text: str) -> tuple[str, int]:
    """Return the host and the port of `HOST:PORT`. The ValueError does not repeat a URL, which may hold a password."""
    match = re.fullmatch(r"(?:([\w.-]+)|\[([\da-fA-F:.]+)\]):(\d{1,5})", text, re.ASCII)
    if match is None:
        raise ValueError("the address must be HOST:PORT, without a scheme, a user or a path")
    if not 1 <= int(match[3]) <= PORT_MAX:
        raise ValueError(f"the port must be from 1 to {PORT_MAX}")
    return match[1] or match[2], int(match[3])


@dataclass(slots=True, eq=False)
class Request:
    """One request of the program to its destination. `replied_ns` is 0 until a reply has been forwarded."""

    sent_ns: int
    number: int
    """The number by which a point names this request: 1 for the first request of the probe, or 0 before the probe."""
    batch_start: int
    """The index of the first record of the latest batch of input."""
    replied_ns: int = 0


@dataclass(slots=True, eq=False)
class DestinationObservations:
    """The requests of one run. `probe` is the index of the probe record in the input, or 0 to count all requests."""

    point: DestinationPoint | None = None
    probe: int = 0
    requests: list[Request] = field(default_factory=list)
    trigger: Request | None = None
    """The request that has triggered the fault."""
    triggered_ns: int = 0
    ended_ns: int = 0
    """When the fault was over."""
    recovered_ns: int = 0
    """When the program got its first reply after the fault, or sent its first request if the server never replies."""
    batch_start: int = 0
    """The index of the first record of the latest batch of input."""
    _counted: int = 0
    """The number of requests from the probe on."""

    def feeding(self, index: int) -> None:
        """Record that the input batch which begins with this record is about to be fed."""
        self.batch_start = index

    def requested(self, now_ns: int) -> Request:
        """Record the first bytes of a request, before they are forwarded. The request may trigger the fault."""
        if self.batch_start >= self.probe:
            self._counted += 1
        request = Request(now_ns, self._counted, self.batch_start)
        self.requests.append(request)
        if self._is_reconnecting and not any(earlier.replied_ns for earlier in self.requests):
            self.recovered_ns = now_ns  # the server never replies, so a request is all that can show a recovery
        if self.point and not self.point.after and request.number == self.point.nth:
            self.trigger, self.triggered_ns = request, now_ns
        return request

    def replied(self, request: Request, now_ns: int) -> bool:
        """Record that the destination has begun to reply. Return False if the fault drops this reply."""
        if self.point and self.point.after and request.number == self.point.nth:
            self.trigger, self.triggered_ns, self.ended_ns = request, now_ns, now_ns
            return False
        request.replied_ns = now_ns
        if self._is_reconnecting:
            self.recovered_ns = now_ns
        return True

    def ended(self, now_ns: int) -> None:
        """End the fault, if it is in effect."""
        if self.is_injecting:
            self.ended_ns = now_ns

    @property
    def is_injecting(self) -> bool:
        return self.trigger is not None and not self.ended_ns

    @property
    def _is_reconnecting(self) -> bool:
        """True from the end of the fault until the program has reached the destination again."""
        return bool(self.ended_ns) and not self.recovered_ns

    @property
    def awaits_recovery(self) -> bool:
        """True from the beginning of the fault until the program has reached the destination again."""
        return self.trigger is not None and not self.recovered_ns

    @property
    def last_request_ns(self) -> int:
        return self.requests[-1].sent_ns if self.requests else 0

    @property
    def probe_requests(self) -> Sequence[Request]:
        """The requests that the probe has caused. If some of them got a reply, the others are left out."""
        requests = [request for request in self.requests if request.batch_start == self.probe]
        # A request without a reply, such as a QUIT before a connection closes, is no step of the write. But with a
        # server that never replies, such as syslog, there are no others.
        return [request for request in requests if request.replied_ns] or requests

    @property
    def replied_before_fault_ns(self) -> int:
        """When the destination last replied before the fault, or 0."""
        replies_ns = [request.replied_ns for request in self.requests if request.replied_ns < self.triggered_ns]
        return max(replies_ns, default=0)
