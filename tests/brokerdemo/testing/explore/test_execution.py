"""The execution of a run, with a scripted program behind the real ZooKeeper proxy, and a scripted Kafka cluster."""

import sys
import time
from itertools import count
from pathlib import Path

import pytest
import trio

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.testing.explore.planning.plan import FIRST, Baseline, Kind, Plan
from brokerdemo.testing.explore.running.execution import Execution, Subject
from brokerdemo.testing.explore.state.run_states import RunState
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from brokerdemo.testing.explore.verdicts.evidence import evidence_of
from brokerdemo.testing.explore.zookeeper import interference
from brokerdemo.testing.explore.zookeeper.observations import ZooKeeperBaseline
from brokerdemo.testing.explore.zookeeper.server import Server
from brokerdemo.testing.harness.programs.service_spec import ServiceSpec
from brokerdemo.testing.harness.zookeeper.points import parse_point
from tests.brokerdemo.testing.explore.scripted_kafka import ScriptedKafka
from tests.brokerdemo.testing.explore.simulated_service import ORDERS, healthy
from tests.brokerdemo.testing.judge.clients import TRANSACTION

pytestmark = pytest.mark.processes

PROGRAM = """
import os, signal, sys
from kazoo.client import KazooClient

log = open("log", "a", buffering=1)
signal.signal(signal.SIGCONT, lambda *_: print("continued", file=log))
zk = KazooClient(os.environ["ZOOKEEPER_CONNECT"])
zk.start()
session = zk.client_id[0]
zk.create("/owner", ephemeral=True)
zk.retry(zk.exists, "/")
has_znode = zk.retry(zk.exists, "/owner") is not None
print("same" if zk.client_id[0] == session else "new", "session", "with" if has_znode else "without", "znode", file=log)
zk.stop()
"""


@pytest.fixture
async def execute(tmp_path):
    server, numbers = Server(), count()

    async def execute(clean, point, command, kafka_program=lambda kafka: (), check=""):
        run = clean.new_run(parse_point(point))
        run.directory = tmp_path / f"run-{next(numbers)}"
        (run.directory / "work").mkdir(parents=True)
        subject, kafka = (
            Subject(command=command, plan=clean.plan, service=ServiceSpec(check=check)),
            ScriptedKafka(run, kafka_program),
        )
        async with trio.open_nursery() as nursery:
            await Execution(run, clean.references, subject, kafka, server, trio.CapacityLimiter(1), nursery).execute()
            nursery.cancel_scope.cancel()
        return run, kafka

    yield execute
    await server.stop()


# --- ZooKeeper


@pytest.fixture
def zookeeper_program(tmp_path, monkeypatch):
    monkeypatch.delenv("ZOOKEEPER_CONNECT", raising=False)
    monkeypatch.setattr(interference, "TAKEOVER_NS", 0)
    (tmp_path / "program.py").write_text(PROGRAM)
    clean = CleanRuns(Plan(within_ns=60 * NS_PER_S, has_check=True), baseline=Baseline(kind=Kind.BATCH_JOB))
    clean.zookeeper.baseline = ZooKeeperBaseline(is_known=True, exits=1)
    return clean, f"{sys.executable} {tmp_path / 'program.py'}"


def log_of(run):
    return (run.directory / "work/log").read_text().splitlines()


@pytest.mark.parametrize(
    ("point", "log", "failures"),
    [
        ("exists:before:drop", ["same session with znode"], []),
        ("exists:before:expire", ["new session without znode"], ["check"]),
    ],
)
async def test_only_an_expiry_ends_the_session_and_the_check_decides(execute, zookeeper_program, point, log, failures):
    clean, command = zookeeper_program
    run, _ = await execute(clean, point, command, check="grep 'with znode' log || { echo it is gone; exit 1; }")
    assert run.state is RunState.EXITED
    assert log_of(run) == log
    assert evidence_of(run, is_compared=True).failures == failures
    assert run.check_failure == ("it is gone" if failures else "")


async def test_a_paused_program_does_nothing_until_its_session_has_expired(execute, zookeeper_program):
    clean, command = zookeeper_program
    command = command.replace("program.py", "paused.py")
    source = PROGRAM.replace('zk.retry(zk.exists, "/")', 'print("acts as the owner", file=log)')
    await trio.Path(command.split()[1]).write_text(source)
    run, _ = await execute(clean, "create:after:pause_client", command)
    assert log_of(run) == ["continued", "acts as the owner", "new session without znode"]


async def test_the_check_of_a_running_service_decides(execute, zookeeper_program):
    clean, command = zookeeper_program
    clean.plan = Plan(within_ns=NS_PER_S * 3 // 2, has_check=True)
    clean.baseline, clean.zookeeper.baseline = Baseline(), ZooKeeperBaseline(is_known=True, startup_ns=20 * NS_PER_S)
    run, _ = await execute(clean, "exists:before:drop", f"{command}; sleep 600", check="echo wrong; exit 1")
    assert run.state is RunState.FINISHED
    assert run.check_failure == "wrong"


# --- Kafka

IDLE = "sh -c 'echo $$ >> pids; exec sleep 600'"


def bill(kafka, begin=0, until=12):
    """Process the input as it is fed."""
    while begin < until:
        if (end := kafka.run.kafka.input.records_fed) > begin:
            kafka.read(begin, end, connection=f"process {len(kafka.run.instances[FIRST].starts_ns)}")
            kafka.write("invoices", *(f"invoice {100_001 + offset}" for offset in range(begin, end)), key=None)
            kafka.commit(begin := end)
        yield


def notes_of(run):
    return [text for _, text in run.notes]


def state_of(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]


@pytest.mark.skipif(sys.platform != "linux", reason="the state of a process is read from /proc")
async def test_a_program_is_stopped_and_out_of_its_group_while_the_second_instance_works(execute):
    def program(kafka):
        pids = kafka.run.directory / "work/pids"
        while not pids.exists() or not pids.read_text():
            yield
        kafka.join()
        kafka.trigger_fault("Produce:before:pause_client")
        while not kafka.run.fault.second_started_ns:
            yield
        deadline_s = time.monotonic() + 10  # a signal takes effect when the process is next scheduled
        while (state := state_of(pids.read_text().split()[0])) != "T" and time.monotonic() < deadline_s:
            yield
        kafka.actions.append(f"state {state}")
        kafka.step("join", member="m2")
        yield from bill(kafka)

    run, kafka = await execute(healthy(), "Produce:before:pause_client", IDLE, program)
    assert run.state is RunState.FINISHED
    assert kafka.actions[:3] == ["remove members", "state T", "release"]
    assert "explore empties the group billing, as the session timeout would" in notes_of(run)


@pytest.mark.parametrize("is_resumed", [True, False])
async def test_an_open_transaction_is_aborted_only_if_the_restarted_program_leaves_it_alone(execute, is_resumed):
    def program(kafka):
        kafka.join()
        kafka.write("other", "prepared", header=TRANSACTION, transactional_id="old")
        kafka.trigger_fault("EndTxn:before:kill_client=1ms", transactional_id="old")
        while len(kafka.run.instances[FIRST].starts_ns) < 2:
            yield
        kafka.actions.append("restarted")
        if is_resumed:
            kafka.ask("EndTxn", producer=[7, 0], commits=True, transactional_id="old")
        else:
            kafka.ask("OffsetFetch", locked_groups=["billing"])
            while "abort old" not in kafka.actions:
                yield
        kafka.join(offset=0)
        yield from bill(kafka)

    run, kafka = await execute(healthy(), "EndTxn:before:kill_client=1ms", IDLE, program)
    aborts = [] if is_resumed else ["abort old"]
    assert run.state is RunState.FINISHED
    assert kafka.actions == ["remove members", "restarted", *aborts]
    assert sum("aborts the open transaction of old" in note for note in notes_of(run)) == len(aborts)


async def test_what_a_program_does_at_the_signal_that_ends_its_run_is_no_failure(execute):
    def program(kafka):
        kafka.join()
        kafka.trigger_fault("Produce:after:drop")
        yield from bill(kafka)

    async def read_records_after_flush(kafka):
        if "SIGTERM" in "".join(notes_of(kafka.run)):
            kafka.write("invoices", f"invoice {ORDERS[0].value.decode()}", key=None)
        kafka.run.kafka.output.logs = kafka.read_logs()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ScriptedKafka, "read_records", read_records_after_flush)
        run, _ = await execute(healthy(once=True), "Produce:after:drop", IDLE, program)
    assert evidence_of(run, is_compared=True).failures == []
    assert notes_of(run) == ["the run is over, and its process group gets SIGTERM"]


@pytest.mark.skipif(sys.platform == "darwin", reason="macOS has only one loopback address")
@pytest.mark.parametrize(("chosen", "host"), [({}, "127.0.0.1"), ({"proxy_host": "127.0.0.2"}, "127.0.0.2")])
async def test_the_proxy_of_the_destination_does_not_follow_the_brokers_to_their_host(tmp_path, nursery, chosen, host):
    clean = CleanRuns(Plan(within_ns=NS_PER_S))
    run = clean.new_run(None)
    run.directory = tmp_path
    subject = Subject(command="true", plan=clean.plan, destination=("127.0.0.1", 1), host="127.0.0.2", **chosen)
    kafka = ScriptedKafka(run, lambda kafka: ())
    kafka.access = lambda is_under_test=False: ("127.0.0.2:9092", {})
    proxy = Execution(run, (), subject, kafka, Server(), trio.CapacityLimiter(1), nursery)._proxy
    assert proxy.address.startswith(f"{host}:")
    assert [listener.socket.getsockname()[0] for listener in proxy._listeners] == [host]
