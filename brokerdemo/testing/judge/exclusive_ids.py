"""Tracks the ids that only one instance of a program can use at a time."""

from collections import defaultdict
from collections.abc import Iterator

from brokerdemo.kafka.request_log_entry import LogEntry


class ExclusiveIds:
    """The transactional ids and static member ids in use, each in the form `transactional.id=billing`."""

    def __init__(self) -> None:
        self._claims_ns: defaultdict[str, dict[str, int]] = defaultdict(dict)
        """For each id, when each client first used it."""

    def __iter__(self) -> Iterator[str]:
        return iter(self._claims_ns)

    def member_joined(self, entry: LogEntry) -> None:
        # Each new process with a `group.instance.id` gets a new member id, which therefore tells the instances apart.
        # A first join that was rejected has none.
        if entry.instance and entry.member:
            self._claims_ns[f"group.instance.id={entry.instance}"].setdefault(entry.member, entry.t_ns)

    def producer_initialized(self, entry: LogEntry) -> None:
        # Producers with one transactional id have no member id, so their connections tell them apart.
        self._claims_ns[f"transactional.id={entry.transactional_id}"].setdefault(entry.client, entry.t_ns)

    def reused(self, started_ns: int) -> str | None:
        """Return an id that clients used both before and after `started_ns`, or None."""
        for setting, claims_ns in self._claims_ns.items():
            if min(claims_ns.values()) < started_ns < max(claims_ns.values()):
                return setting
        return None
