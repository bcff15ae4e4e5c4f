"""Drives the handovers in which this broker is the leader or a successor; see `core/replication/handover.py`."""

from collections.abc import Callable

import trio

from brokerdemo.broker.core.replication.partition import Role
from brokerdemo.broker.replication.replica import Replica

CHECK_INTERVAL_S = 0.05
FETCH_AGAIN_FIRST_S = 0.002
# Both times grow by this much for each partition, because a check or a fetch makes the leader visit all of them.
PAUSE_EACH_S = 0.0002


class HandoverTimers:
    """Makes a leader check the times of its handovers, and makes a successor show that it is running.

    A leader waits for a fetch that arrives after it has read the controller's request, but an idle follower's fetch
    waits for up to two seconds. A successor therefore fetches again when it reads the request. It repeats that, because
    it may be ahead of the leader. The pause doubles without limit: each fetch supersedes the one in flight, so the
    pause must come to exceed the round trip of the slowest link.

    Args:
        check: Lets a leader act on the time that has passed.
        fetch_again: Makes a follower send a fetch request to its leader.
    """

    def __init__(self, check: Callable[[Replica], None], fetch_again: Callable[[Replica], None]) -> None:
        self._check = check
        self._fetch_again = fetch_again
        self._led: dict[Replica, None] = {}  # as ordered sets
        self._followed: dict[Replica, None] = {}
        self._has_led = trio.Event()
        self._has_new_followed = trio.Event()

    def note(self, replica: Replica) -> None:
        """Take note of a replica whose state was read, in case it takes part in a handover."""
        if _is_searching(replica):
            self._led[replica] = None
            self._has_led.set()
        elif _is_successor(replica):
            self._followed[replica] = None
            self._has_new_followed.set()

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._check_leaders)
            nursery.start_soon(self._fetch_as_successor)

    async def _check_leaders(self) -> None:
        while True:
            await self._has_led.wait()
            await trio.sleep(CHECK_INTERVAL_S + PAUSE_EACH_S * len(self._led))
            self._led = dict.fromkeys(filter(_is_searching, self._led))
            if not self._led:
                self._has_led = trio.Event()
            for replica in self._led:
                self._check(replica)

    async def _fetch_as_successor(self) -> None:
        pause_s = FETCH_AGAIN_FIRST_S
        while True:
            with trio.move_on_after(pause_s if self._followed else float("inf")) as pause:
                await self._has_new_followed.wait()
            self._has_new_followed = trio.Event()
            self._followed = dict.fromkeys(filter(_is_successor, self._followed))
            first_pause_s = FETCH_AGAIN_FIRST_S + PAUSE_EACH_S * len(self._followed)
            pause_s = 2 * pause_s if pause.cancelled_caught else first_pause_s
            one_per_leader = {replica.partition.leader: replica for replica in self._followed}
            for replica in one_per_leader.values():
                self._fetch_again(replica)


def _is_searching(replica: Replica) -> bool:
    return replica.partition.role is Role.LEADER and bool(replica.partition.awaited_successors)


def _is_successor(replica: Replica) -> bool:
    partition = replica.partition
    return partition.role is Role.FOLLOWER and partition.broker_id in partition.awaited_successors
