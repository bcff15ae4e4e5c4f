"""Runs the command `certify` on a virtual clock, with stand-ins for the cluster and the program's process.

Each topic has one partition. The faults only make the brokers unavailable for a time: a test subclasses `Shop` to
describe how a service reacts to that.
"""

import shlex
import shutil
import signal
from collections import defaultdict
from contextlib import asynccontextmanager, nullcontext, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import trio

from brokerdemo.cli import app
from brokerdemo.kafka import record_batch
from brokerdemo.testing.certify import certification, control, deployment, feeder, initial_state, traffic
from brokerdemo.testing.harness.observation.waiting import wants_view
from brokerdemo.testing.harness.programs import service_runner
from brokerdemo.testing.judge.records import OWN_CLIENT_ID
from tests.brokerdemo.testing.harness.clients.simulated_logs import SimulatedLogs

COORDINATOR = 1
POLL_S = 0.25


class Shop:
    """A healthy service, with the interface of `Program`. It writes an invoice for each order, and then commits."""

    output_bytes = 0
    code_after_sigterm = 0
    """None if it ignores the signal."""
    instance_id = None

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.exit_code, self.starts, self.held = None, 0, []
        self._scope, self._ended = trio.CancelScope(), trio.Event()
        self._ended.set()

    async def work(self):
        cluster = self.cluster
        self.position, self.member = cluster.committed, f"{self.name}-{self.starts}"
        cluster.join(offset=self.position, member=self.member, instance=self.instance_id)
        cluster.step("assigned", member=self.member)
        while self.name == "shop":  # a second instance gets no partition
            orders = cluster.orders[self.position :]
            cluster.read(self.position, self.position + len(orders), connection=self.member)
            self.position += len(orders)
            if orders:
                await self.handle(orders)
            await trio.sleep(POLL_S)
        await trio.sleep_forever()

    async def handle(self, orders):
        await self.cluster.available.wait()
        self.write(orders)
        self.commit()

    def write(self, orders, topic="invoices", **how):
        if orders:
            self.cluster.write(topic, *(f"invoice {order}" for order in orders), key=None, **how)

    def commit(self):
        self.cluster.committed = self.position
        self.cluster.commit(self.position)

    def exit(self, code):
        if self.runs():
            self.exit_code = code
            self._scope.cancel()
            self._ended.set()

    async def start(self):
        async def process(scope):
            with scope:
                await trio.sleep(0.1)
                await self.work()

        self.cluster.note(f"start {self.name}")
        self.exit_code, self.starts, self.held = None, self.starts + 1, []
        self._scope, self._ended = trio.CancelScope(), trio.Event()
        self.cluster.nursery.start_soon(process, self._scope)

    def runs(self):
        return not self._ended.is_set()

    async def wait(self):
        await self._ended.wait()

    async def stop(self, within_s):
        if self.runs():
            self.cluster.note(f"stop {self.name}")
            if self.code_after_sigterm is None:
                await trio.sleep(within_s)
                await self.kill()
                return False
            self.write(self.held)
            self.exit(self.code_after_sigterm)
        return True

    async def kill(self):
        if self.runs():
            self.cluster.note(f"kill {self.name}")
            self.exit(-signal.SIGKILL)

    def excerpt(self, since=None):
        return "its last line"

    last_output = excerpt


class Step(NamedTuple):
    at_s: float
    text: str


class Simulation(SimulatedLogs):
    """Stands in for the cluster, its view and its admin client. `steps` has everything that `certify` did to them."""

    bootstrap = "127.0.0.1:1"
    brokers = live = (1, 2, 3)
    controller = 2
    check_needs_outputs = False
    _until_aborted = nullcontext

    def __init__(self, monkeypatch, is_control=False):
        super().__init__(monkeypatch)
        self.steps, self.orders, self.fed_s = [], [], []
        self.committed = self.faults = 0
        self.check_failure, self.secure_settings = "", {"bootstrap.servers": self.bootstrap}
        self.settings, self.config = {}, SimpleNamespace(get=lambda _: _returning(self.settings))
        self.placement = defaultdict(lambda: [1, 2, 3])
        self.available, self._appended = trio.Event(), trio.Event()
        self.available.set()
        variables = SimpleNamespace(of_instance=lambda instance: {"instance": instance})

        variables.renamed = lambda: variables
        self.controls = []

        def certify(options, directory, notify, on_progress):
            self.options, self.external = options, bool(options.cluster.external)
            self.outcomes = certification.certify_on(self, options, directory, notify, variables, on_progress)

        def new_cluster(options, _name):
            self.controls.append(healthy := Simulation(monkeypatch, is_control=True))
            healthy.options, healthy._service = options, self._service
            return nullcontext(healthy)

        if not is_control:
            monkeypatch.setattr(certification, "certify", certify)
            monkeypatch.setattr(control, "opened", new_cluster)
        for module, name, stand_in in [
            (certification, "run_in_real_time", self.run),
            (service_runner, "run_check", self._check),
            (control, "run_in_real_time", self.run),
            (control, "connected", lambda *_: nullcontext((None, None))),
            (control, "open_writer", self._open_writer),
            (service_runner, "Program", self._program),
            (deployment, "client_access", lambda *_, **__: (self.bootstrap, {})),
            (deployment, "connected", lambda *_: nullcontext(self)),
            (service_runner.ServiceRunner, "_offer", self._offer),
            (feeder, "connected", lambda *_: nullcontext((None, None))),
            (feeder, "open_writer", self._open_writer),
            (initial_state, "_copy", _copy_without_process),
            (traffic, "connected", lambda *_: nullcontext((None, None))),
            (traffic, "partition_count", lambda *_: _returning(1)),
            (traffic, "Consumer", lambda topic, _, to_end, whole: SimpleNamespace(topic=topic, to_end=to_end)),
            (traffic, "fetch_all", self._fetch_all),
        ]:
            monkeypatch.setattr(module, name, stand_in)

    def certify(self, arguments, service=Shop):
        """Run the command, and return its exit code. `out` and `err` have what it printed."""
        self._service, on_interrupt = service, signal.getsignal(signal.SIGINT)
        with redirect_stdout(StringIO()) as out, redirect_stderr(StringIO()) as err:
            code = app.run(["certify", "true", *shlex.split(arguments)])
        signal.signal(signal.SIGINT, on_interrupt)
        self.out, self.err = out.getvalue(), err.getvalue()
        print(self.out, self.err, *self.steps, sep="\n")
        return code

    def note(self, text):
        self.steps.append(Step(self.now_s, text))

    @property
    def log(self):
        return "; ".join(step.text for step in self.steps)

    def times_s(self, prefix):
        return [step.at_s for step in self.steps if step.text.startswith(prefix)]

    # --- processes and records

    def _program(self, _line, _bootstrap, output, directory, environment, rewrite):
        program = self._service(self, "shop" if environment["instance"] == 1 else "second")
        program.directory, program.environment = directory, environment
        if output.name == service_runner.OUTPUT:
            self.shop = program
        return program

    async def _offer(self, _command, index):
        return await self.shop.accept(self.options.service.line(index).decode())

    async def _check(self, command, _within_s, _name):
        self.note("check")
        self.check_environment = command.environment
        lacks_outputs = _is_empty(command.environment["BROKERDEMO_OUTPUTS"])
        return "no output" if self.check_needs_outputs and lacks_outputs else self.check_failure

    async def _open_writer(self, _connections, _nursery, topic):
        def add(_index, record):
            if topic == "orders":
                self.add_order(record)
            else:
                self.write(topic, record.value, key=record.key, client_id=OWN_CLIENT_ID)

        return SimpleNamespace(add=add, add_to=add, flush=trio.lowlevel.checkpoint)

    def add_order(self, record):
        self.orders.append(record.value.decode(errors="backslashreplace"))
        self.fed_s.append(self.now_s)
        self.write("orders", record.value, key=record.key, client_id=OWN_CLIENT_ID)

    def write(self, *arguments, **how):
        super().write(*arguments, **how)
        self._appended.set()
        self._appended = trio.Event()

    async def _fetch_all(self, consumer, _connections, enter):
        batches, position = self.segments[consumer.topic], 0
        while True:
            enter(1, ((0, record) for batch in batches[position:] for record in record_batch.records(batch)))
            position = len(batches)
            if consumer.to_end:
                return
            await self._appended.wait()

    # --- faults

    @property
    def is_down(self):
        return not self.available.is_set()

    def _fail(self, kind, target, outage_ms=0):
        self.note(f"{kind} {target}" + (f" for {outage_ms}ms" if outage_ms else ""))
        self.emit("fault_injected", fault="f1", kind=kind, broker=1)
        self.available, self.faults = trio.Event(), self.faults + 1
        return SimpleNamespace(target=target, failover_s=outage_ms / 1000 or 1)

    async def recovered(self, fault, within):
        await trio.sleep(fault.failover_s)
        self.emit("registration_ended", broker=1)
        self.available.set()

    async def kill(self, target):
        return self._fail("kill", target)

    async def _inject(self, call):
        return [self._fail("kill", *call.arguments["targets"], call.arguments["outage_ms"])]

    async def kill_together(self, *brokers):
        self.note(f"kill {brokers}")

    async def restart(self, target, *, rolling=False, down_for=None, within):
        self.note(f"{'roll' if rolling else 'restart'} {target}" + (f" for {down_for}" if down_for else ""))

    @asynccontextmanager
    async def cut(self, target, kind="cut"):
        yield self._fail(kind, target)
        await self.heal()

    def paused(self, target):
        return self.cut(target, "pause")

    async def heal(self):
        self.note("heal")
        self.available.set()

    def on(self, request, topic, client="anybody"):
        def kill_broker(after, outage):
            return nullcontext((f"{'after' if after else 'before'} {write}", int(outage.removesuffix("ms"))))

        write = f"{request} of {client} to {topic}"
        return SimpleNamespace(kill_broker=kill_broker, kill_leader_ahead=lambda: nullcontext((f"ahead at {write}",)))

    async def struck(self, armed, within):
        return self._fail("kill", *armed)

    # --- metadata

    def topic(self, _name):
        return [0]

    def replicas(self, topic, _partition):
        return self.placement[topic]

    isr = replicas

    def leader(self, topic, _partition):
        return self.placement[topic][0]

    async def move(self, replicas):
        for partition, brokers in replicas.items():
            self.note(f"move {partition} to {brokers}")
            self.placement[partition.topic] = brokers
        return {}

    async def elect(self, _partitions):
        pass

    async def until(self, holds, _what, within):
        assert holds(self) if wants_view(holds) else await holds()

    async def topic_setting(self, _topics, _name):
        return {}

    async def configure(self, _scope, settings):
        self.settings |= settings

    async def create_topic(self, name, partitions, rf):
        self.note(f"create {name}:{partitions}:{rf}")

    async def groups(self):
        return [SimpleNamespace(group_id="billing")]

    async def group(self, _name):
        members = [SimpleNamespace(partitions=[("orders", 0)])]
        return SimpleNamespace(members=members, offsets={("orders", 0): self.committed} if self.committed else {})

    async def find_coordinator(self, _group, _kind):
        return COORDINATOR

    async def remove_members(self, group, _only):
        self.note(f"empty {group}")


def _is_empty(path):
    return not Path(path).read_text()


def _copy_without_process(originals, directory):
    for original in originals:
        (shutil.copytree if original.is_dir() else shutil.copy)(original, directory / original.name)


async def _returning(value):
    return value
