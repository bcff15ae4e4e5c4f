"""A run on a fake Kafka cluster, for tests under trio's mock clock."""

import copy
import itertools
import random

import pytest
import trio
import trio.testing

from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.control_socket.verbs import VERBS, Call
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.external import brokers, observer, witness
from brokerdemo.cluster.external.commands import COMMANDS, ExternalOptions
from brokerdemo.cluster.external.external_cluster import ExternalCluster, Owner
from brokerdemo.cluster.external.handlers import execute
from brokerdemo.cluster.external.journal import JournalFile
from brokerdemo.common.errors import ClusterError, Code
from tests.brokerdemo.cluster.external.fake_kafka import FakeKafka

BY_DEFAULT = {name: f"{name} {{broker}}" for name in COMMANDS if name != "stop"}

_UNUSED_PIDS = itertools.count(1 << 23)


def owner_on(machine, pid=None):
    """Return the owner of a run on a machine, which is a directory."""
    machine.mkdir(exist_ok=True)
    name = f"run-{(number := next(_UNUSED_PIDS))}"
    journal = JournalFile(path=machine / f"{name}.json", supervisor_lock=machine / "unlocked")
    return Owner(name=name, pid=pid or number, journal=journal, lock_directory=machine)


class Drill:
    """A run on a fake cluster with somebody else's topic `payments`. `ran` has the commands that were run."""

    def __init__(self, nursery, monkeypatch):
        for module, name in (
            (observer, "POLL_S"),
            (observer, "ASK_QUORUM_S"),
            (witness, "POLL_S"),
            (brokers, "POLL_S"),
        ):
            monkeypatch.setattr(module, name, 0.2)  # fewer polls in the same simulated time
        self.kafka, self.ran, self.log, self._nursery = FakeKafka(nursery, monkeypatch), [], EventLog(), nursery
        self.kafka.add_topic("payments", [1, 2, 3], [2, 3, 1], [3, 1, 2])

        async def run(options, name, broker):
            options.need(name)
            self.ran.append(getattr(options, name).replace("{broker}", str(broker)))
            if self.ran[-1].startswith("false"):
                raise ClusterError(Code.ENVIRONMENT, "it ended with exit code 1")
            if self.ran[-1].endswith("&"):
                *foreground, background = self.ran[-1].removesuffix("&").splitlines()
                for line in foreground:
                    await self.kafka.execute(line)
                return self.in_background(self.kafka.execute, background)
            await self.kafka.execute(self.ran[-1])
            return None

        monkeypatch.setattr(ExternalOptions, "run", run)

    def in_background(self, action, *arguments):
        """Run an action as a shell's `&` does. Return the stream that ends with it."""
        writer, reader = trio.testing.memory_stream_one_way_pair()

        async def run():
            async with writer:
                await action(*arguments)

        self._nursery.start_soon(run)
        return reader

    def another(self):
        """Return a second run on the same cluster."""
        run = copy.copy(self)
        run.log = EventLog()
        return run

    async def begin(self, brokers=1, away=1, controller=False, machine=None, locks_per_test=False, **commands):
        """Start the run. `machine` is the directory for its journal and its file locks."""
        options = ExternalOptions(bootstrap=self.kafka.bootstrap, **BY_DEFAULT | commands)
        self.owner = None if machine is None else owner_on(machine)

        async def process(task_status):
            async with trio.open_nursery() as nursery:
                self.process = nursery.cancel_scope
                task_status.started(ExternalCluster(options, random.Random(0), self.log, nursery, self.owner))
                await trio.sleep_forever()

        self.cluster = await self._nursery.start(process)
        await self.cluster.arrive(brokers, away, controller, locks_per_test=locks_per_test)

    def kill_process(self):
        self.process.cancel()

    async def __call__(self, verb, targets=None, **arguments):
        """Serve a request, and return its reply. For `down`, return the record of the run."""
        usual = {name: value for name, value in {"targets": [targets], "wait": False}.items() if name in VERBS[verb]}
        reply = await execute("drill", self.cluster, Request(Call(verb, usual | arguments), None))
        return reply["journal"] if verb == "down" else reply

    async def fails(self, verb, targets=None, **arguments):
        with pytest.raises(ClusterError) as caught:
            await self(verb, targets, **arguments)
        return caught.value

    async def warnings(self):
        return (await self("status"))["warnings"]

    async def leaves_it_healthy(self):
        assert (problems := await self.cluster.leave()) == [], problems
        assert self.kafka.down() == []
        assert [(p.leader, len(p.isr)) for p in self.kafka.topics["payments"]] == [(1, 3), (2, 3), (3, 3)]
