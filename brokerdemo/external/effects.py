"""Decides from a witness's contacts whether a command has had its effect, and on which brokers."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

import trio

from brokerdemo.errors import ClusterError, Code
from brokerdemo.external import notices
from brokerdemo.external.commands import COMMAND_WITHIN_S, ExternalOptions
from brokerdemo.external.metadata import StateFromMetadata
from brokerdemo.external.witness import POLL_S, Witness
from brokerdemo.observe.fault_kinds import processes_name

PAUSED_AFTER_S: Final = 0.5
"""A broker that was meant to be paused counts as paused after this much silence."""
MARGIN_S: Final = 3.0
"""How long after its session timeout the cluster has certainly noticed the loss of a broker."""
DEFAULT_SESSION_S: Final = 18.0
"""The longer of Kafka's two default session timeouts, for a cluster that reports none."""


class WrongEffect(ClusterError):
    """A command has hit other brokers than it was meant to, or none. `strays` are those that it has hit by mistake."""

    def __init__(self, what: str, why: str, do: str, strays: Collection[int] = ()) -> None:
        super().__init__(Code.ENVIRONMENT, what, why, do)
        self.strays = strays


@dataclass(frozen=True, slots=True)
class Effect:
    """The expected effect of running the user's command `name` for each of `targets`."""

    name: str
    targets: Collection[int]
    options: ExternalOptions
    witness: Witness
    metadata: StateFromMetadata
    session_s: float
    stopped_by_run: Collection[int]
    """The brokers that the run's commands are meant to have stopped. Concurrent commands may add to it."""

    def missed(self) -> list[int]:
        """Return the targets that have not been seen to stop."""
        return [broker for broker in sorted(self.targets) if not self._has_stopped(broker)]

    def _has_stopped(self, broker: int) -> bool:
        if (contact := self.witness.contacts.get(broker)) is None:
            return broker not in self.metadata.listed  # it did not respond before the command either
        if contact.has_left:
            return True
        # A kill that powers off the machine closes no connection. A broker that restarts must do more than hang.
        silent_after_s = {"pause": PAUSED_AFTER_S, "kill": MARGIN_S}.get(self.name)
        return silent_after_s is not None and self.witness.silence_s(broker) > silent_after_s

    def _bystanders(self) -> list[int]:
        return sorted(self.witness.contacts.keys() - {*self.targets, *self.stopped_by_run})

    def check_bystanders(self) -> None:
        """Raise WrongEffect if a broker has stopped that no command was meant to stop."""
        contacts = self.witness.contacts
        strays = [
            broker
            for broker in self._bystanders()
            if contacts[broker].was_unreachable
            or contacts[broker].was_unlisted
            or self.witness.silence_s(broker) > self.session_s
        ]
        if strays:
            what = f"{self._subject()}, but it has stopped {processes_name(strays)}"
            raise WrongEffect(what, self._commands(), self._advice(), strays)

    async def confirm(self) -> None:
        """Wait until the targets have stopped, and all other brokers have answered since. Raise WrongEffect if not."""
        # A controlled shutdown takes longer than a signal, so it gets the time of a command that waits for it.
        within_s = COMMAND_WITHIN_S if self.name in ("stop", "restart") else self.session_s + MARGIN_S
        began_s = trio.current_time()
        progress = notices.Progress()
        while missed := self.missed():
            self.check_bystanders()
            if trio.current_time() > began_s + within_s:
                what = f"{self._subject()}, but {processes_name(missed)} still responded {within_s:g} s later"
                raise WrongEffect(what, self._commands(), self._advice())
            progress.waiting_for(f"{processes_name(missed)} to stop; the command has returned")
            await trio.sleep(POLL_S)
        stopped_s = trio.current_time()
        while True:
            self.check_bystanders()
            if self.witness.has_answered(self._bystanders(), since_s=stopped_s):
                return
            await trio.sleep(POLL_S)

    def _subject(self) -> str:
        return f"the {self.name} command was run for {processes_name(sorted(self.targets))}"

    def _commands(self) -> str:
        return "; ".join(self.options.command(self.name, broker) for broker in sorted(self.targets))

    def _advice(self) -> str:
        return f"make --{self.name} act on the broker whose id in the cluster's metadata is {{broker}}"
