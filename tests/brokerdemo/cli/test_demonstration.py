"""The basic demonstration: `produce`, `consume` and `consume -g` keep running on a default cluster while it fails."""

import signal
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import ControlClient
from tests.brokerdemo.cli.conftest import environ_of, stop_all_clusters

pytestmark = pytest.mark.processes

WITHIN_S = 25  # shorter than the clients' request timeout, which would hide that they do not follow a failover


class Command:
    """A running command, and the lines that it has printed."""

    def __init__(self, home, line):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        words = [sys.executable, "-m", "brokerdemo", *line.split()]
        self.process = subprocess.Popen(words, env=environ_of(home), text=True, bufsize=1, **pipes)
        self.out, self.err = [], []
        self._changed = threading.Condition()
        streams = [(self.process.stdout, self.out), (self.process.stderr, self.err)]
        self._readers = [threading.Thread(target=self._collect, args=each) for each in streams]
        for reader in self._readers:
            reader.start()

    def _collect(self, stream, lines):
        with stream:
            for line in stream:
                with self._changed:
                    lines.append(line.rstrip("\n"))
                    self._changed.notify_all()

    def until(self, holds):
        with self._changed:
            assert self._changed.wait_for(holds, WITHIN_S), (self.process.args, self.err)

    def prints(self, lines):
        self.until(lambda: set(lines) <= set(self.out))

    def says(self, text):
        self.until(lambda: text in "\n".join(self.err))

    def end(self, number=None):
        if number:
            self.process.send_signal(number)
        code = self.process.wait(WITHIN_S)
        for reader in self._readers:
            reader.join()
        with suppress(BrokenPipeError):
            self.process.stdin.close()
        return code


@pytest.fixture
def start(home):
    """A function that starts a command in the background."""
    with ExitStack() as stack:
        stack.callback(stop_all_clusters)

        def start(line):
            stack.callback((command := Command(home, line)).end, signal.SIGKILL)
            return command

        yield start


@pytest.fixture
def run(cli, start):
    """A function that runs commands, separated by semicolons, on a new default cluster."""

    def run(lines):
        for line in lines.split(";"):
            ran = cli(line)
            assert ran.code == 0, (line, ran.err)
        return ran

    run("up -d --base-port auto")
    return run


class Terminals:
    """A producer and two consumers of the topic `demo`."""

    def __init__(self, start):
        self.producer = start("produce demo -K:")
        self.consumers = [start("consume demo"), start("consume demo -g shop")]
        self.lines = []
        self.write()
        self.all_arrive()

    def write(self):
        """Write a line for each of 30 keys, which reach every partition."""
        lines = [str(len(self.lines) + key) for key in range(30)]
        self.producer.process.stdin.write("".join(f"{key}:{line}\n" for key, line in enumerate(lines)))
        self.lines += lines

    def all_arrive(self):
        for consumer in self.consumers:
            consumer.prints(self.lines)

    def finish(self):
        """Check that each line has arrived once, and return the producer's exit code."""
        self.write()
        self.producer.process.stdin.close()
        self.all_arrive()
        for consumer in self.consumers:
            assert consumer.end(signal.SIGTERM) == -signal.SIGTERM
            assert sorted(consumer.out, key=int) == self.lines
        return self.producer.end()


# Each fault of docs/faults.md, its repair, and whether records can flow before the repair.
SHORT = [
    ("pause 1", "resume 1", True),  # the broker that the clients ask first
    ("kill coordinator:shop", "restart dead", True),
    ("topics alter demo -p 8", "", True),
]
PROCESSES = [
    ("kill leader:demo/0", "restart dead", True),
    ("kill controller -s TERM", "restart dead", True),
    ("pause coordinator:shop", "resume all", True),
    ("pause controller --for 3s", "", True),
    ("kill coordination", "", True),
    ("pause coordination --for 5s", "", True),
    ("zk delete /master", "", True),
    ("zk delete /workers/2", "", True),
    ("kill all --no-wait", "restart all", False),
]
LINKS = [
    ("cut leader:demo/0 coordination", "heal", True),
    ("cut leader:demo/0 follower:demo/0", "heal", True),
    ("cut 2 clients --for 5s", "", True),
    ("cut 2 coordination --one-way", "heal", True),
    ("slow follower:demo/0 50ms --jitter 20ms", "heal", True),
]
DISKS = [
    ("disk leader:demo/0 full", "heal; restart dead", True),
    ("disk 2 slow 200ms", "heal", True),
    ("disk controller slow 2s --for 8s", "heal", True),
    ("kill 2 --lose-disk", "restart dead", True),
    ("kill 3 --power-cut", "restart dead", True),
]
POINTS = [
    "Produce#3:after:drop",
    "Produce#1:before:NOT_ENOUGH_REPLICAS=2s",
    "Fetch#1:after:drop",
    "Fetch#1:before:NOT_LEADER_OR_FOLLOWER",
    "Metadata#1:before:UNKNOWN_TOPIC_OR_PARTITION",
    "Heartbeat#1:before:expel",
    "OffsetCommit#1:before:NOT_COORDINATOR",
    "Heartbeat#1:before:ILLEGAL_GENERATION",
    "Fetch#1:after:delay=3s",
]
REQUESTS = [
    ("config set cluster transactional.id.expiration.ms=2000", "", True),
    *((f"on {point} --client brokerdemo", "", True) for point in POINTS),
    ("on Produce#1:after:kill_broker --topic demo", "heal; restart dead", True),
]


@pytest.mark.parametrize(
    "faults",
    [SHORT, *(pytest.param(faults, marks=pytest.mark.long) for faults in (PROCESSES, LINKS, DISKS, REQUESTS))],
    ids=["short", "processes", "links", "disks", "requests"],
)
def test_every_line_arrives_once(faults, run, start, cli):
    terminals = Terminals(start)
    for fault, repair, is_available in faults:
        terminals.write()
        run(fault)
        terminals.write()
        if is_available:
            terminals.all_arrive()
        if repair:
            run(repair)
    last = len(run("topics describe demo --json").json["partitions"]) - 1
    terminals.lines.append(str(len(terminals.lines)))
    assert cli(f"produce demo -p {last}", terminals.lines[-1].encode()).code == 0
    assert terminals.finish() == 0, terminals.producer.err
    group = run("groups describe shop --json").json
    assert (group["members"], {partition["lag"] for partition in group["partitions"]}) == ([], {0}), (
        "SIGTERM commits and leaves"
    )


@pytest.mark.long
def test_new_lines_arrive_after_a_power_cut_has_truncated_the_logs(run, start):
    terminals = Terminals(start)
    run("kill all --power-cut --no-wait; restart dead")
    terminals.finish()
    terminals.consumers[0].says("was truncated")


@pytest.mark.long
def test_new_lines_arrive_after_an_unclean_election_and_the_loss_is_reported(run, start):
    run("topics delete demo -y; topics create demo -p 1 -r 2 -c min.insync.replicas=1")
    leader, follower = run("topics describe demo --json").json["partitions"][0]["replicas"]
    terminals = Terminals(start)
    run(f"pause {follower}")
    for _ in range(3):  # the paused follower's last fetches may still get the first records
        terminals.write()
        terminals.all_arrive()
    run(f"kill {leader}; resume {follower}; elect --unclean demo")
    assert terminals.finish() == 2
    terminals.producer.says("lost in demo/0")
    for consumer in terminals.consumers:
        consumer.says("demo/0 was truncated")


@pytest.mark.long
def test_commands_name_an_offline_partition(run, start, cli):
    run("topics create t -p 2 -r 1; groups reset-offsets shop --to 0 --topic t; kill leader:t/0")
    consumer, producer, limited = start("consume t -e"), start("produce t -p 0"), start("produce t --within 1s")
    producer.process.stdin.write("paid\n")
    described = run("groups describe shop --json")
    assert [partition["end"] for partition in described.json["partitions"]] == [None, 0]
    assert "t/0 is offline" in described.err
    assert cli("produce t --within 20s", b"keyless\n" * 300).code == 0
    assert limited.end() == 5, "its input has not ended"
    for command in (consumer, producer):
        command.says("waiting: t/0 is offline")
    producer.process.send_signal(signal.SIGHUP)
    producer.says("waiting for the last acknowledgements")
    run("restart dead")
    assert (consumer.end(), producer.end()) == (0, -signal.SIGHUP)


@pytest.mark.long
def test_restart_after_the_death_of_all_brokers_and_an_interrupted_down(run, start, cli):
    logs = start("logs -f --grep registered")
    logs.until(lambda: logs.out)
    run("slow all coordination 20ms; kill all --no-wait; restart all")
    for partition in run("topics describe demo --json").json["partitions"]:
        assert partition["leader_epoch"] > 0
        assert sorted(partition["isr"]) == sorted(partition["replicas"])
    run("heal; kill 1; kill all,!1 --no-wait")
    alone = cli("restart 1")
    assert (alone.code, "broker 1 restarted" in alone.out, "in sync" in alone.out) == (5, True, False)
    with ControlClient.find().request(verbs.down()) as steps:
        steps._sock.shutdown(socket.SHUT_RD)  # the supervisor fails to send its progress before it sees an EOF
        assert logs.end() == 0
    assert not state_dir.running()
    assert sorted(logs.out) == sorted(run("logs --grep registered").lines)


@pytest.mark.long
def test_a_rebalance_that_cannot_be_stored_is_not_listed_as_finished(run, start):
    Terminals(start)
    run("config set cluster reassign.delay.ms=600000; kill all,!coordinator:shop --no-wait")
    start("consume demo -g shop").says("no assignment")
    assert "has rebalanced" not in run("timeline").out
