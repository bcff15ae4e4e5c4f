"""Gives a program its input at a steady rate, through our producer or the user's command or function."""

from collections.abc import Awaitable, Callable, Hashable, Sequence
from itertools import count

import trio

from brokerdemo.kafka.client import real_time as time
from brokerdemo.kafka.client.connection import Address
from brokerdemo.kafka.client.security_settings import Login
from brokerdemo.testing.certify.options import CertifyOptions
from brokerdemo.testing.harness.observation.topic_reader import connected
from brokerdemo.testing.harness.programs.feed import FIRST_NUMBER, TopicWriter, open_writer
from brokerdemo.testing.harness.programs.user_commands import encoded
from brokerdemo.testing.judge.matching import TopicRecord

BURST_MAX = 10


class Feeder:
    """Delivers one record after another. A record that the user's feed has failed to deliver is not offered again."""

    def __init__(self, options: CertifyOptions, within_s: float) -> None:
        self.per_s: float = options.feed_per_s
        self.accepted: list[int] = []
        """The indexes of the records that were delivered, or that our producer is going to deliver."""
        self.rejected = 0
        self.refusal = ""
        """Why the latest record was rejected, if it was."""
        self._options = options
        self._within_s = within_s
        self._resumed = trio.Event()
        self._resumed.set()
        self._offering = trio.Lock()
        self._writers: dict[str, TopicWriter] = {}
        self._indexes: dict[Hashable, int] = {}
        """The first index at which our producer has written each content to the counted topic."""

    @property
    def numbers(self) -> range:
        """The values of `{n}` so far, including that of a record on its way."""
        return range(FIRST_NUMBER, FIRST_NUMBER + len(self.accepted) + self.rejected + 1)

    def index_of(self, record: TopicRecord) -> int | None:
        """Return the index of an input in the feed, or None if the user's feed has written it to a topic."""
        # An input that was not delivered through Kafka has its index as the offset.
        if record.partition < 0:
            return record.offset
        return self._indexes.get((record.key, record.value, record.headers))

    @property
    def is_paused(self) -> bool:
        return not self._resumed.is_set()

    async def pause(self) -> None:
        """Stop the feed, and wait for the records that are on their way."""
        if self._resumed.is_set():
            self._resumed = trio.Event()
        with trio.move_on_after(self._within_s):
            async with self._offering:
                for writer in self._writers.values():
                    await writer.flush()

    def resume(self) -> None:
        self._resumed.set()

    async def write_to(self, bootstrap: Sequence[Address], login: Login) -> None:
        """Write to the input topics until cancelled. Raises ClusterError (usage) if the user's encoder fails."""
        async with connected(bootstrap, login) as (connections, nursery):
            self._writers = {
                topic: await open_writer(connections, nursery, topic) for topic in self._options.service.feeds
            }
            due_s = trio.current_time()
            while True:
                await trio.sleep_until(due_s)
                if not self._resumed.is_set():
                    await self._resumed.wait()
                    due_s = trio.current_time()  # otherwise all records of the pause would be overdue
                # Records that are overdue go in one step, so that a busy event loop does not lower the rate.
                async with self._offering:
                    for _ in range(min(BURST_MAX, 1 + int((trio.current_time() - due_s) * self.per_s))):
                        await self._write(len(self.accepted))
                        due_s += 1 / self.per_s

    async def _write(self, index: int) -> None:
        """Queue the record with an index for each input topic."""
        records = {topic: feed.stamped(index) for topic, feed in self._options.service.feeds.items()}
        for topic, record in records.items():
            if encode := self._options.service.encode:
                text = record.value or b""
                value = await trio.to_thread.run_sync(encoded, encode, topic, text, abandon_on_cancel=True)
                record = record._replace(value=value)
            if self._options.is_counted and topic == self._options.counted_topic:
                self._indexes.setdefault((record.key, record.value, tuple(record.headers)), index)
            self._writers[topic].add(index, record)
        self.accepted.append(index)

    async def offer_each(
        self, deliver: Callable[[int], Awaitable[str]], on_accepted: Callable[[int, int], None]
    ) -> None:
        """Call the user's feed for each index until cancelled. `on_accepted` gets the index and the call's time."""
        due_s = trio.current_time()
        for index in count():
            await trio.sleep_until(due_s)
            await self._resumed.wait()
            due_s = trio.current_time() + 1 / self.per_s
            async with self._offering:
                began_ns, refusal = time.monotonic_ns(), f"it had not ended after {self._within_s:g} s"
                with trio.move_on_after(self._within_s):
                    refusal = await deliver(index)
                self.refusal = refusal
                if refusal:
                    self.rejected += 1
                else:
                    self.accepted.append(index)
                    on_accepted(index, began_ns)
