"""Follows a running cluster, and sends each open page its changes. It polls only while a page is open."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.event_types import Ack, BaseEvent
from brokerdemo.common.internal_topics import PROBER_TOPIC
from brokerdemo.dashboard.live_view import LiveView
from brokerdemo.dashboard.page_state import Values, differences
from brokerdemo.faults.kinds import KINDS

COALESCE_S: Final = 0.03
HEARTBEAT_S: Final = 2.0
ACKS_WINDOW_NS: Final = 20_000_000_000
SAMPLE_EVERY_S: Final = 0.25
PAUSE_PER_VALUE_S: Final = 0.0005
"""A sample with many logs and offsets slows all polling down, which keeps its share of the CPU time small."""
BUSY_AFTER_NS: Final = 80_000_000
"""A sample that takes longer shows that the machine is busy, which doubles that pause."""
STATUS_EVERY_S: Final = 0.25
STATUS_EVERY_MAX_S: Final = 2.0
PAUSE_PER_STATUS: Final = 10
"""A slow `status` request is followed by a pause this many times as long, so that the supervisor stays responsive."""
QUIET_STATUS_SLOWER: Final = 4
"""Without events, the status of a large cluster is polled this much less often than its samples."""
STATUS_WITHIN_S: Final = 10.0
RECHECK_S: Final = 0.3
"""How often the feed checks whether a stopped cluster has been started again. There is no notification for that."""


class Viewer:
    """The pending updates for one open page.

    Only the latest value of each key is kept, so a page that reads slowly gets fewer messages but never a stale state.
    `before_message` may add to a message just before it is sent.
    """

    def __init__(self, before_message: Callable[[], None]) -> None:
        self._before_message = before_message
        self._pending: dict[str, Any] = {}
        self._wake = trio.Event()

    def notify(self, **message: Any) -> None:
        """Add fields to the next message for this page.

        `changes` and `causes` are merged with those not yet sent. `values` is the whole state, so it replaces them.
        """
        if "values" in message:
            self._pending.clear()
        for name in ("changes", "causes"):
            if name in message:
                message[name] = self._pending.get(name, {}) | message[name]
        self._pending |= message
        self._wake.set()

    async def next_message(self) -> dict[str, Any]:
        """Wait for the next message to the page. After two seconds without an update, return a heartbeat."""
        with trio.move_on_after(HEARTBEAT_S):
            await self._wake.wait()
            await trio.sleep(COALESCE_S)
        self._before_message()
        self._wake = trio.Event()
        message, self._pending = self._pending, {}
        return {"now_ms": time.monotonic_ns() / 1e6, **message}


class Feed:
    """Follows a cluster's events and forwards the changes to all open pages. It survives restarts of the cluster."""

    def __init__(self, cluster: str) -> None:
        self.place = state_dir.layout(cluster)
        self.client = AsyncControlClient(self.place.socket_path)
        self.view = LiveView()
        self._viewers: set[Viewer] = set()
        self._has_viewers = trio.Event()
        self._has_event = trio.Event()
        self._poll_every_s = SAMPLE_EVERY_S
        self._sent_summaries: Values = {}

    @contextmanager
    def viewer(self) -> Iterator[Viewer]:
        """Register a `Viewer` for an open page during a `with` block. Its first message has the complete state."""
        self._send({})  # so that later differences apply to the new page too
        viewer = Viewer(before_message=partial(self._send, {}))
        viewer.notify(values=self._values())
        self._viewers.add(viewer)
        self._has_viewers.set()
        try:
            yield viewer
        finally:
            self._viewers.discard(viewer)
            if not self._viewers:
                self._has_viewers = trio.Event()
                self.view.forget_polled()

    def _values(self) -> dict[str, Any]:
        """Return all values of the page, for its first message and after a restart of the cluster."""
        buttons = {name: (kind.button.text, kind.button.effect) for name, kind in KINDS.items() if kind.button}
        return {**self.view.values, **self.view.summary(time.monotonic_ns()), "fault_kinds": buttons}

    def _notify(self, **message: Any) -> None:
        for viewer in self._viewers:
            viewer.notify(**message)

    def _send(self, changes: Values) -> None:
        """Send the open pages these changes, and those of the rows and the incidents."""
        if (summaries := self.view.recording.summaries()) is not self._sent_summaries:
            changes, self._sent_summaries = changes | differences(self._sent_summaries, summaries), summaries
        if changes:
            self._notify(changes=changes)

    async def run(self, *, until_down: bool = False) -> None:
        """Follow the cluster until cancelled. With `until_down`, return once the cluster has stopped."""
        self.view = LiveView(state_dir.recorded_events(self.place))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._poll_status)
            nursery.start_soon(self._poll_samples)
            while True:
                while await self.is_up():
                    self.view = LiveView(state_dir.recorded_events(self.place))
                    with suppress(ClusterError):  # the cluster is stopped, or this reader fell behind
                        await self._follow()
                self.view.forget_polled()
                if self.view.recording.page.stopped():
                    self._notify(values=self._values())
                if until_down:
                    await trio.sleep(2 * COALESCE_S)  # give open pages time to receive the final state
                    nursery.cancel_scope.cancel()
                await trio.sleep(RECHECK_S)

    async def is_up(self) -> bool:
        """Return True if the supervisor responds.

        Testing the cluster's lock instead could make a concurrent `up` fail.
        """
        try:
            await self.client.call(verbs.ping())
        except ClusterError:
            return False
        return True

    async def _follow(self) -> None:
        """Send the whole state to the open pages, and then what each new event changes, until the stream ends."""
        async with self.client.request(verbs.events(follow=True, since=self.view.recording.last_seq)) as answers:
            self._send({})
            self._notify(values=self._values())
            async for answer in answers:
                event: BaseEvent = answer["event"]
                changes = self.view.apply(event)
                self._has_event.set()
                if self._viewers:
                    # The steps of a restart are shorter than the time between two polls of the status.
                    if any(key.startswith(("cluster", "restart ")) for key in changes):
                        changes |= self.view.summary(time.monotonic_ns())
                    # The summaries of a large incident take long, so they are derived once for each message.
                    if changes or self.view.recording.has_new_summaries:
                        causes = {key: event["event"] for key in changes if key.startswith("znode ")}
                        self._notify(changes=changes, causes=causes)

    async def _poll_status(self) -> None:
        """Poll the supervisor's status while any page is open, and send the headline.

        Each `status` reads the znodes, so changes that caused no event reach the page as `znodes_read`.
        """
        while True:
            await self._has_viewers.wait()
            began_s, status, self._has_event = trio.current_time(), None, trio.Event()
            with suppress(ClusterError), trio.move_on_after(STATUS_WITHIN_S):
                status = await self.client.call(verbs.status())
            if self._viewers:
                self.view.status = status
                self._send(self.view.summary(time.monotonic_ns()))
            pause_s = PAUSE_PER_STATUS * (trio.current_time() - began_s)
            await trio.sleep(min(max(pause_s, STATUS_EVERY_S), STATUS_EVERY_MAX_S))
            # A large cluster is sampled less often. Its status then waits longer still, unless an event arrives.
            with trio.move_on_after(QUIET_STATUS_SLOWER * (self._poll_every_s - SAMPLE_EVERY_S)):
                await self._has_event.wait()

    async def _poll_samples(self) -> None:
        """Poll the logs, the clients and the prober's acknowledgements while any page is open."""
        while True:
            await self._has_viewers.wait()
            began_ns, size = time.monotonic_ns(), 0
            with suppress(ClusterError):
                sample = await self.client.call(verbs.sample())
                size = sum(len(logs["partitions"]) for logs in sample["logs"])
                size += sum(len(group["offsets"]) for group in sample["groups"].values())
                if self._viewers:
                    self._send(self.view.add_sample(sample, began_ns, time.monotonic_ns()))
            is_busy = time.monotonic_ns() - began_ns > BUSY_AFTER_NS
            self._poll_every_s = max(SAMPLE_EVERY_S, size * PAUSE_PER_VALUE_S * (2 if is_busy else 1))
            await self._send_acks()
            await trio.sleep(self._poll_every_s)

    async def _send_acks(self) -> None:
        since_ns = time.monotonic_ns() - ACKS_WINDOW_NS
        partitions: list[list[Ack]] = []
        with suppress(ClusterError):
            partitions = (await self.client.call(verbs.acks(since_ns=since_ns)))["partitions"]
        prober = self.view.status.get("prober") if self.view.status else None
        topic = prober["topic"] if prober else PROBER_TOPIC
        self._notify(acks={"since_ms": since_ns / 1e6, "topic": topic, "partitions": partitions})
