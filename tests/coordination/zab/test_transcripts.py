"""Golden transcripts of elections and failovers: every message, write and decision of a deterministic ensemble.

In the files under `transcripts/`, a line that starts with `>` is a command, and the lines below it show what happens
next. After changing the protocol, run `TRANSCRIPTS=write pytest tests/coordination/zab/test_transcripts.py` to
regenerate them, and review the diff.
"""

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

import pytest

from coordination.zab.leader_election import Notification, ServerState
from coordination.zab.packets import NAMES, PING, PacketReader
from coordination.zab.peer_output import (
    AppendTxns,
    Committed,
    Following,
    InstallSnapshot,
    Leading,
    Looking,
    SaveAcceptedEpoch,
    SaveCurrentEpoch,
    TruncateLog,
    Write,
)
from tests.coordination.zab.simulated_ensemble import Simulation
from tests.coordination.zab.simulated_member import SimulatedMember

T = TypeVar("T")

FILES = sorted((Path(__file__).parent / "transcripts").glob("*.txt"))
LASTS_MS = 3000  # longer than any election here
WRITES: dict[type[Write], str] = {
    AppendTxns: "logs",
    SaveAcceptedEpoch: "saves the accepted epoch",
    SaveCurrentEpoch: "saves the current epoch",
    TruncateLog: "cuts its log after",
    InstallSnapshot: "installs a snapshot of",
}


class Calm:
    """A stand-in for `random.Random` that always picks the benign outcome: shortest delay, no loss, complete writes."""

    def random(self) -> float:
        return 0.99

    def choice(self, options: Sequence[T]) -> T:
        return options[0]

    def randint(self, _least: int, most: int) -> int:
        return most

    def getrandbits(self, _bits: int) -> int:
        return 0


class Ensemble(Simulation):
    """A simulated ensemble that is driven by transcript commands, and records everything that its members do."""

    def __init__(self) -> None:
        super().__init__(seed=0, crash_share=0.0)
        self.random: Any = Calm()
        self.lines: list[str] = []
        self._began_ms = 0
        self._votes: dict[int, Notification] = {}
        self._readers: dict[tuple[int, int], PacketReader] = {}
        for member in self.members.values():
            member._random = self.random
            member.write = self._noted(member, member.write)
            member.deliver = self._delivered(member, member.deliver)

    def command(self, line: str) -> list[str]:
        verb, *numbers = line.split()
        self.lines, self._began_ms = [], self.now_ms
        verbs: dict[str, Callable[..., None]] = {
            "start": self._starts,
            "write": self._writes,
            "kill": self._dies,
            "kill-writing": self._dies_writing,
            "cut": self._is_cut_off,
            "heal": self._heal,
        }
        verbs[verb](*map(int, numbers))
        self._run_until(self.now_ms + LASTS_MS)
        return self.lines

    def _starts(self, *ids: int) -> None:
        for id_ in ids:
            self._votes.pop(id_, None)
            self._start(self.members[id_])

    def _dies(self, id_: int) -> None:
        self._crash(self.members[id_])

    def _dies_writing(self, id_: int) -> None:
        """Crash the leader after a txn has reached its own disk, but no follower."""
        self._writes(1)
        self._dies(id_)

    def _writes(self, count: int) -> None:
        leader = next(member for member in self.members.values() if member.leads)
        leader.propose(count)
        self._carry_out(leader)

    def _is_cut_off(self, id_: int) -> None:
        self._cut = {frozenset((id_, other)) for other in self.members}
        for link in [*self._links.values()]:
            if id_ in (link.ends[0][0], link.ends[1][0]):
                self._break(link)

    def _say(self, text: str) -> None:
        self.lines.append(f"{self.now_ms - self._began_ms:5} ms  {text}")

    def _noted(self, member: SimulatedMember, write: Callable[[int, Write], None]) -> Callable[[int, Write], None]:
        def noted(index: int, what: Write) -> None:
            numbers = [zxid for zxid, _ in what.txns] if isinstance(what, AppendTxns) else [what[0]]
            self._say(f"{member.id} {WRITES[type(what)]} {' '.join(f'{each:#x}' for each in numbers)}")
            write(index, what)

        return noted

    def _delivered(self, member: SimulatedMember, deliver: Callable[[Any], None]) -> Callable[[Any], None]:
        def delivered(what: Any) -> None:
            match what:
                case Leading(epoch):
                    self._say(f"{member.id} LEADS in epoch {epoch}")
                case Following(leader, epoch):
                    self._say(f"{member.id} FOLLOWS {leader} in epoch {epoch}")
                case Looking(_, reason):
                    self._say(f"{member.id} LOOKS for a leader: {reason}")
                case Committed(txns):
                    self._say(f"{member.id} applies {' '.join(f'0x{zxid:x}' for zxid, _ in txns)}")
            deliver(what)

        return delivered

    def _notify(self, sender: int, receiver: int, notification: Notification) -> None:
        if notification.state is ServerState.LOOKING and self._votes.get(sender) != notification:
            self._votes[sender] = notification
            zxid, round_ = notification.zxid, notification.round
            self._say(f"{sender} votes for {notification.leader}, whose log ends at 0x{zxid:x}, in round {round_}")
        super()._notify(sender, receiver, notification)

    def _send(self, member: SimulatedMember, number: int, data: bytes) -> None:
        if number in self._links:
            (one, _), (other, _) = self._links[number].ends
            reader = self._readers.setdefault((number, member.id), PacketReader())
            for packet in reader.receive_data(data):
                if packet.type != PING:
                    to = other if member.id == one else one
                    self._say(
                        f"{member.id} -> {to}  {NAMES[packet.type]}{f' {packet.zxid:#x}' if packet.zxid >= 0 else ''}"
                    )
        super()._send(member, number, data)


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_transcript(file: Path) -> None:
    ensemble, lines = Ensemble(), []
    for line in file.read_text().splitlines():
        if line.startswith(("#", ">")) or not line:
            lines.append(line)
        if line.startswith(">"):
            lines += ensemble.command(line[1:])
    text = "\n".join(lines) + "\n"
    if os.environ.get("TRANSCRIPTS") == "write":
        file.write_text(text)
    assert text == file.read_text()
