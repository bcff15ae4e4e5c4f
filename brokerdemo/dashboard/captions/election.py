"""The captions of an election among the coordination servers."""

from typing import Final, NamedTuple

from brokerdemo.dashboard.captions.text import GLANCE_S, READING_S, Caption, server_number
from brokerdemo.observe.event_types import CoordinationLooking, CoordinationVoted, Event
from brokerdemo.plurals import plural

VOTE_S: Final = 1.0


class _Vote(NamedTuple):
    epoch: int
    zxid: int
    leader: str


class ElectionCaptions:
    """Explains each vote that follows the fault of a coordination server."""

    def __init__(self, voters: list[str]) -> None:
        self._voters = voters
        self._votes: dict[str, _Vote] = {}
        """The last vote of each coordination server."""

    def caption_of(self, event: Event) -> Caption | None:
        if event.get("process") not in self._voters:
            return None
        match event["event"]:
            case "coordination_looking":
                return self._on_coordination_looking(event)
            case "coordination_voted":
                return self._on_coordination_voted(event)
            case "coordination_leading":
                title = f"Server {server_number(event['process'])} leads."
                return Caption(title, f"A quorum follows it. Epoch {event['epoch']} begins.")
        return None

    def _on_coordination_looking(self, event: CoordinationLooking) -> Caption:
        stands_s = GLANCE_S if self._votes else READING_S
        self._votes.setdefault(event["process"], _Vote(0, 0, ""))
        title = f"Server {server_number(event['process'])} has no leader any more."
        return Caption(title, "It votes for itself, and tells the others.", stands_s)

    def _on_coordination_voted(self, event: CoordinationVoted) -> Caption | None:
        """Explain a changed vote. As in ZooKeeper's FastLeaderElection, votes compare by epoch, zxid and server id."""
        before = self._votes.get(event["process"])
        self._votes[event["process"]] = now = _Vote(event["epoch"], event["zxid"], event["leader"])
        if event["leader"] == event["process"] or before is None:
            return None
        count = sum(vote.leader == event["leader"] for vote in self._votes.values())
        decides = count == len(self._voters) // 2 + 1
        how_many = f"{count} of {plural(len(self._voters), 'vote')}" + (", a quorum" if decides else "")
        title = f"Server {server_number(event['process'])} votes for {server_number(event['leader'])}."
        return Caption(title, f"{_why(before, now)}: {how_many}.", READING_S if decides else VOTE_S)


def _why(before: _Vote, now: _Vote) -> str:
    if now.epoch > before.epoch:
        return "It has seen a later epoch"
    return "Its history is longer" if now.zxid > before.zxid else "Its history is as long, and its number is higher"
