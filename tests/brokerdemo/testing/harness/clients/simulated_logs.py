"""The logs of simulated clients on a virtual clock, for testing `watch` and `certify` without a process."""

from random import Random
from types import SimpleNamespace

import outcome
import trio
from trio.testing import MockClock

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.kafka.client import real_time
from brokerdemo.testing.harness.clients import request_log_reader
from brokerdemo.testing.harness.observation.observer import ClusterObserver
from tests.brokerdemo.testing.judge.clients import Clients


class SimulatedLogs(Clients):
    """Stands in for the cluster that `RequestLogs` reads. Its methods from `Clients` write the logs."""

    external = False
    place = None
    _lacks, _require = ClusterObserver._lacks, ClusterObserver._require

    def __init__(self, monkeypatch):
        self._clock = MockClock(autojump_threshold=0)
        super().__init__()
        del self.events  # in a cluster, this is a method
        self._events, self._entries = [], []
        self.history = SimpleNamespace(add=self._entries.append)
        self.view = self
        self.status = {"certificates": True, "session_timeout_ms": 9000, "topics": []}
        monkeypatch.setattr(real_time, "monotonic_ns", lambda: self.now_ns)
        monkeypatch.setattr(real_time, "time_ns", lambda: self.now_ns)
        # Tasks that are ready at the same moment run in the same order each time.
        monkeypatch.setattr(trio._core._run, "_r", Random(0))
        monkeypatch.setattr(trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
        monkeypatch.setattr(trio.to_thread, "run_sync", _without_thread)
        monkeypatch.setattr(request_log_reader, "RequestLogTail", self._tail)
        monkeypatch.setattr(request_log_reader.RequestLogs, "_partition_logs", lambda *_: self.read_logs())

    def run(self, function, *arguments):
        """Run an async function on the virtual clock. Tasks in `nursery` end with it."""

        async def main():
            with trio.fail_after(1000):
                async with trio.open_nursery() as self.nursery:
                    result = await outcome.acapture(function, *arguments)  # so that the nursery does not wrap an error
                    self.nursery.cancel_scope.cancel()
                return result.unwrap()

        return trio.run(main, clock=self._clock)

    @property
    def now_s(self):
        return self._clock.current_time()

    @property
    def now_ns(self):
        self._clock.jump(1e-6)  # as on a real clock, no two readings are equal
        return round(self.now_s * NS_PER_S)

    @property
    def now_ms(self):
        return self.now_ns // NS_PER_MS

    @now_ms.setter
    def now_ms(self, ms):
        self._clock.jump(max(0, ms / 1000 - self.now_s))

    def request_log_sizes(self, _place):
        return {"requests": len(self._entries)}

    def _tail(self, _place, positions, _copy):
        position = positions["requests"] if positions else len(self._entries)

        def read():
            nonlocal position
            new, position = self._entries[position:], len(self._entries)
            return new

        return SimpleNamespace(read=read)

    def emit(self, event, **fields):
        self._events.append({"event": event, "t_ns": self.now_ns, **fields})

    async def events(self, since):
        return self._events[since:]

    async def now(self):
        return len(self._events)

    async def refresh(self, within=None, leaders=True):
        return self

    led = steady = refresh


async def _without_thread(function, *arguments, **_options):
    """Call a function directly, because the virtual clock would not wait for a thread."""
    await trio.lowlevel.checkpoint()
    return function(*arguments)
