"""Notices the rejection of a test's service, whose cluster also has the clients of the test itself."""

import os
from collections import deque
from contextlib import suppress

lazy import psutil

from brokerdemo.cluster.processes.host import group_members
from brokerdemo.common.errors import ClusterError
from brokerdemo.kafka.client_ids import is_internal_client
from brokerdemo.kafka.request_log_entry import LogEntry
from brokerdemo.testing.harness.clients.request_log_tail import RequestLogTail
from brokerdemo.testing.harness.observation.observer import ClusterObserver
from brokerdemo.testing.harness.programs.program import Program
from brokerdemo.testing.harness.programs.rejections import RejectedError, RejectionWatch

REQUESTS_KEPT = 100_000


class ServiceRejections:
    """Follows a program that is about to start. `since` is the number of the cluster's latest event."""

    def __init__(self, program: Program, cluster: ClusterObserver, since: int) -> None:
        self._program = program
        self._watch = RejectionWatch(cluster, since=since, sockets=self._sockets)
        self._tail = RequestLogTail(cluster.place)
        self._requests: deque[LogEntry] = deque(maxlen=REQUESTS_KEPT)

    @property
    def is_at_work(self) -> bool:
        return self._watch.is_at_work

    async def error(self, *, has_ended: bool) -> ClusterError | None:
        """Return the error if the brokers have rejected the program."""
        if entries := [entry for entry in self._tail.read() if not is_internal_client(entry.client_id)]:
            own = addresses_of(os.getpid())
            self._requests += [entry for entry in entries if entry.client not in own]
        try:
            await self._watch.check(self._requests, self._program.excerpt, has_ended=has_ended)
        except RejectedError as error:
            return error
        return None

    def _sockets(self) -> set[str]:
        """Return the `host:port` of each connection of the program."""
        return {address for pid in group_members(self._program.pid) for address in addresses_of(pid)}


def addresses_of(pid: int) -> set[str]:
    """Return the `host:port` of each socket of a process, as a broker sees it."""
    with suppress(psutil.Error):  # it has just exited
        return {f"{one.laddr.ip}:{one.laddr.port}" for one in psutil.Process(pid).net_connections("tcp")}
    return set()
