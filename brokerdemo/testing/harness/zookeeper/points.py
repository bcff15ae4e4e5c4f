"""Faults at a ZooKeeper request: their notation, and the counting of the requests that trigger them.

A point is written as for Kafka, with a path in place of the topic: `create#1:after:drop@/locks/*`.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from brokerdemo.common.durations import format_ms
from brokerdemo.kafka.request_faults import DURATION_MS_MAX, Action, Point
from brokerdemo.testing.harness.zookeeper.history import Call

REQUESTS: Final = {
    "create": "create",
    "delete": "delete",
    "set": "setData",
    "multi": "multi",
    "exists": "exists",
    "get": "getData",
    "children": "getChildren",
    "watch": "addWatch",
    "unwatch": "removeWatches",
}
"""ZooKeeper's name of each request, by the verb in the history."""
_SPELLINGS: Final = REQUESTS | {name.lower(): name for name in REQUESTS.values()} | {"transaction": "multi"}
_EFFECTS: Final[Mapping[tuple[str, bool], str]] = {
    ("drop", False): "the request is lost",
    ("drop", True): "the reply is lost",
    ("delay", True): "the reply is {duration} late",
    ("expire", False): "the session expires before the request arrives",
    ("expire", True): "the reply is lost, and the session expires",
    ("pause_client", True): "the client is paused {duration} after the reply, until its session has expired",
    ("kill_client", False): "the request is lost, and the client is killed",
    ("kill_client", True): "the client is killed before the reply",
}
"""The description of each valid (action, `after`) pair."""


@dataclass(frozen=True, slots=True)
class ZooKeeperPoint(Point):
    """A fault at the `nth` ZooKeeper request of a kind. `topic` holds the pattern of its path.

    For a pause, `ms` is the time between the reply and the start of the pause.
    """

    def __post_init__(self) -> None:
        if (request := _SPELLINGS.get(self.request.replace("_", "").lower())) is None:
            raise ValueError(f"no fault can strike the request {self.request!r}; use {', '.join(REQUESTS.values())}")
        object.__setattr__(self, "request", request)
        if self.nth < 1:
            raise ValueError(f"nth={self.nth!r} is not valid: requests are counted from 1")
        if (self.action, self.after) not in _EFFECTS:
            valid = ", ".join(f"{'after' if after else 'before'}:{action}" for action, after in _EFFECTS)
            raise ValueError(f"{self._when}:{self._what} is not a fault of ZooKeeper requests; use {valid}")
        if self.action is Action.DELAY and not self.ms:
            raise ValueError("delay needs a duration, such as delay=3s")
        if not 0 <= self.ms <= (0 if self.action in (Action.DROP, Action.EXPIRE) else DURATION_MS_MAX):
            raise ValueError(f"{self.action} cannot last {format_ms(self.ms)}")
        if not self.path.startswith(("/", "*")):
            raise ValueError(f"the path {self.path!r} does not begin with a slash")

    @property
    def path(self) -> str:
        return self.topic or "*"

    @property
    def effect(self) -> str:
        return _EFFECTS[self.action, self.after].format(duration=format_ms(self.ms) if self.ms else "right")

    @property
    def is_lasting(self) -> bool:
        """True if the fault ends the session, so that a correct program may exit because of it."""
        return self.action not in (Action.DROP, Action.DELAY)

    def selects(self, call: Call, chroot: str = "") -> bool:
        """Return whether the point counts a request. A fault after a write counts only the writes that succeed."""
        if self.after and call.is_write and call.error:
            return False
        pattern = ".*".join(map(re.escape, self.path.split("*")))
        selects_whole_multi = self.request == "multi" and call.is_multi
        operations = (it for it in call.requested if selects_whole_multi or self.request == REQUESTS.get(it.verb))
        return any(re.fullmatch(pattern, operation.path.removeprefix(chroot) or "/") for operation in operations)

    def as_python(self, client: str = "") -> str:
        """Return the line of a test that injects this fault, or "" if the fixture does not offer it."""
        selection = [json.dumps(self.request)]
        if self.topic:
            selection.append(f"path={json.dumps(self.topic, ensure_ascii=False)}")
        if self.nth > 1:
            selection.append(f"nth={self.nth}")
        call = {
            Action.DROP: "drop_reply()" if self.after else "drop_request()",
            Action.DELAY: f'delay("{format_ms(self.ms)}")',
            Action.EXPIRE: "expire(after=True)" if self.after else "expire()",
            Action.KILL_CLIENT: "kill_client(process)" if self.after else "kill_client(process, after=False)",
        }.get(self.action)
        return f"with zookeeper.on({', '.join(selection)}).{call}:" if call else ""


@dataclass(slots=True, eq=False)
class RequestCounter:
    """Counts the requests that a point selects within a chroot."""

    point: ZooKeeperPoint
    chroot: str = ""
    matches: int = 0

    def count(self, call: Call) -> int:
        """Count a request, and return its number for comparison with `point.nth`, or 0 if it does not match.

        For a point with `after`, call this when the reply has arrived, because a failed write does not match.
        """
        if not self.is_in_chroot(call) or not self.point.selects(call, self.chroot):
            return 0
        self.matches += 1
        return self.matches

    def is_in_chroot(self, call: Call) -> bool:
        _name, path = name_and_path(call)
        return f"{path}/".startswith(f"{self.chroot}/")


def name_and_path(call: Call) -> tuple[str, str]:
    """Return ZooKeeper's name of a request, and its path. A multi has the path of its first write."""
    operation = next((operation for operation in call.requested if operation.verb != "check"), call.requested[0])
    return "multi" if call.is_multi else REQUESTS[operation.verb], operation.path


def parse_point(text: str) -> Point:
    """Parse a point of either protocol. The names of Kafka's requests begin with a capital, and ZooKeeper's do not."""
    name = re.split("[#:]", text.strip())[0]
    is_zookeeper = name[:1].islower() and (name.replace("_", "").lower() in _SPELLINGS or "@/" in text)
    return (ZooKeeperPoint if is_zookeeper else Point).parse(text)
