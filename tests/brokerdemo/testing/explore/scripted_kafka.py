"""A scripted replacement for the cluster of a run."""

import time
from contextlib import nullcontext

from brokerdemo.testing.explore.planning.plan import FIRST
from tests.brokerdemo.testing.judge.clients import Clients


class ScriptedKafka(Clients):
    """Stands in for `KafkaDriver`. `program` is a generator that sends the program's next requests at each poll."""

    def __init__(self, run, program=lambda kafka: ()):
        super().__init__()
        self.run, self.actions, self._program = run, [], iter(program(self))
        run.kafka.history = self.history

    now_ns = property(lambda self: time.monotonic_ns())

    def access(self, *, is_under_test=False):
        return "127.0.0.1:1", {}

    def armed(self):
        return nullcontext()

    def read_requests(self):
        if self.run.instances[FIRST].is_running:
            next(self._program, None)

    async def raise_if_rejected(self, output, *, has_ended):
        pass

    async def read_records(self):
        self.run.kafka.output.logs = self.read_logs()

    async def feed(self, indexes):
        self.write("orders", *(100_001 + index for index in indexes), client_id="prober")

    async def remove_members(self, only=None):
        self.actions.append("remove members")

    async def abort(self, transactional_id):
        self.actions.append(f"abort {transactional_id}")

    def release(self):
        self.actions.append("release")

    def disarm(self):
        pass
