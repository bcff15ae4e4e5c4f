"""A cluster that gets random commands while a witness observes it."""

import json
import math
import os
import random
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Self

import pytest

from brokerdemo.cluster import health, state_dir
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.status_model import as_model
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.dashboard.headline import headline
from brokerdemo.dashboard.recording import Recording
from brokerdemo.faults.kinds import KINDS
from brokerdemo.kafka.record_batch import HEADER_BYTES
from brokerdemo.observe.statements import conditions
from brokerdemo.observe.timeline import summary_of, timeline_of
from tests.brokerdemo.cli.conftest import Cli, stop_all_clusters
from tests.brokerdemo.cli.witness import Witness
from tests.brokerdemo.cli.witness_claims import LATE_S, Sequence, Snapshot, Step, false_fields
from tests.brokerdemo.cli.witness_incidents import violated_invariants
from tests.brokerdemo.cli.witness_statements import false_statements, unchecked_lines

SESSION_TIMEOUT_S = 2.0
PAUSES_S = (0, 0.5, 3.5, 3.5, 5.5)
"""The times between a step and its snapshot."""
HEALTHY_WITHIN_S = 60
FAULTS = {
    "kill": ["kill {a}", "kill {a}", "kill {a},{b}", "kill all", "kill {server}"],
    "terminate": ["kill {a} -s TERM"],
    "lose-disk": ["kill {a} --lose-disk"],
    "power-cut": ["kill {a} --power-cut"],
    "pause": ["pause {a}", "pause {a} --for 300ms", "pause {a} --for 3s", "pause all", "pause {server}"],
    "exit": ["!signal {a} KILL", "!signal {a} TERM"],
    "exit disk": ["!break-disk {a}"],
    "delete": ["zk delete /master", "zk delete /workers/{a}"],
    "log-damage": ["!damage-log {a}"],
    "restart": ["restart {server}"],
    "cut": [
        "cut {a}",
        "cut {a} {b}",
        "cut {a} {b} --one-way",
        "cut {a} clients",
        "cut {a} {servers}",
        "cut {server}",
        "cut 1,2 {others}",
        "cut {a} --for 3s",
    ],
    "slow": ["slow {a} 20ms", "slow {a} {b} 2s", "slow {a} clients 2s", "slow {a} {servers} 900ms"],
    "disk slow": ["disk {a} slow 5ms", "disk {a} slow 3s", "disk {server} slow 50ms"],
    "disk full": ["disk {a} full"],
    "disk failing": ["disk {a} failing"],
    "disk corrupt": ["disk {a} corrupt", "disk {a} corrupt --what record"],
    "request": ["on Produce#2:after:drop --topic demo", "on Produce#2:after:kill_broker --topic demo"],
}
"""The commands for each kind of fault. One that begins with `!` is done to the process from outside."""
OPERATIONS = ["add", "remove {a}", "remove {a}", "remove {a} --drain", "remove {a} --drain &", "!reassign {a}", "elect"]
STOPS = [
    "restart {a}",
    "restart all --rolling",
    "restart {a} --down-for 2s --new-port",
    "!signal {a} STOP",
    "restart all --rolling --down-for 1s &",
    "restart {a},{b} --rolling --down-for 3s &",
    "restart {a} --down-for 4s &",
]
"""A command that ends with `&` runs on during the next steps."""
REPAIRS = ["heal", "resume all", "restart dead", "restart dead", "elect --unclean demo"]
WAITING = ("kill", "pause", "resume", "restart", "add", "remove", "reassign", "elect")


class Lecture:
    """A cluster on which commands are run, with a witness and with snapshots of its displays."""

    def __init__(self, cli: Cli, options: str, settings: str = "") -> None:
        self._cli = cli
        started = cli(f"up -d --base-port auto --wait 90s {options}")
        assert started.code == 0, started.err
        assert not settings or cli(f"config set cluster {settings}").code == 0
        self._client, self._recording = ControlClient.find(), Recording()
        self._place = state_dir.select()
        self.status = self._client.call("status")
        addresses, data = self.status["coordination"]["connect"].split(","), state_dir.select().coordination_dir
        servers = len(addresses)
        directories = [data / str(number) for number in range(1, servers + 1)] if servers > 1 else [data]
        self.witness = Witness(
            dict(zip(addresses, directories, strict=True)), "demo", len(self.status["topics"][0]["partitions"])
        )
        self.steps: list[Step] = []
        self.snapshots: list[Snapshot] = []
        self._log: list[str] = []
        self._background: dict[int, subprocess.Popen[bytes]] = {}
        """The commands that run in the background, by the index of their step."""
        self._until(
            lambda: self.witness.reads and bool(self._client.call("status")["prober"]) != ("--load 0" in options)
        )
        self._until(self._is_healthy)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        if error is not None:
            error.add_note("\n".join([*self._log, f"events: {self._place.events}"]))
        for process in self._background.values():
            process.kill()
            process.wait()
        self._cli("heal")  # so that the witness's consumer can leave its group
        self._cli("resume all")
        self.witness.close()

    def _until(self, holds) -> None:
        deadline = time.monotonic() + HEALTHY_WITHIN_S
        while not holds():
            assert time.monotonic() < deadline, self._cli("status").out
            time.sleep(0.2)  # the witness has no event to wait for

    def _is_healthy(self) -> bool:
        status, now = self._client.call("status"), time.monotonic()
        is_written = all(now - max(self.witness.acks(name), default=0) < LATE_S for name in self.witness.partitions)
        is_in_sync = not health.under_replicated(status) and not conditions.moving(as_model(status))
        return is_written and not health.problems(status) and is_in_sync

    def step(self, command: str, pause_s: float) -> None:
        """Run a command, let `pause_s` pass, and take a snapshot."""
        began, (verb, *arguments) = time.monotonic(), command.split()
        if command.endswith("&"):
            self._start([verb, *arguments[:-1]])
        elif verb.startswith("!"):
            with suppress(ProcessLookupError):  # the previous step has killed the broker, just before its snapshot
                self._from_outside(verb, *arguments)
            self._log.append(f"$ {command}")
        else:
            if "--rolling" in arguments and self.snapshots:
                state = self._recording.model.state
                self.snapshots[-1].conditions.extend(filter(None, [conditions.would_block(state, [*state.brokers])]))
            no_wait = " --no-wait" if verb in ("kill", "pause") and not pause_s else ""
            ran = self._cli(command + (" --within 6s" if verb in WAITING else "") + no_wait)
            assert ran.code in (0, 3, 4, 5, 6, 7) or verb == "zk", f"{command}: {ran.err}"
            self._log.append(f"$ brokerdemo {command}   (exit {ran.code})\n{ran.out}{ran.err}")
        self.steps.append(Step(command.lstrip("!"), began, math.inf if command.endswith("&") else time.monotonic()))
        time.sleep(pause_s)  # part of the sequence
        self._snapshot()

    def _start(self, words: list[str]) -> None:
        """Start a command in the background, and wait until it has begun to stop or drain a broker."""
        command, since = [sys.executable, "-m", "brokerdemo", *words, "--within", "6s"], self.status["last_seq"]
        self._background[len(self.steps)] = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        self._log.append(f"$ brokerdemo {' '.join(words)} &")
        with suppress(ClusterError):  # it may have to start a dead broker first, or wait for another command
            self._client.call("await", event={"event": "stop_began"}, since=since, within_ms=5_000)

    def _end_background_steps(self, *, wait: bool = False) -> None:
        for index, process in list(self._background.items()):
            if (process.wait(HEALTHY_WITHIN_S) if wait else process.poll()) is not None:
                self.steps[index] = replace(self.steps[index], ended=time.monotonic())
                del self._background[index]

    def _from_outside(self, verb: str, broker: str, name: str = "") -> None:
        pid = next(listed["pid"] for listed in self.status["brokers"] if listed["id"] == int(broker))
        if pid is None and verb != "!reassign":
            raise ProcessLookupError(f"broker {broker} has exited")
        if verb == "!signal":
            os.kill(pid, signal.Signals[f"SIG{name}"])
        elif verb == "!damage-log":
            self._damage_log(int(broker))
        elif verb == "!break-disk":
            resource.prlimit(pid, resource.RLIMIT_FSIZE, (1, 1))
        else:
            others = [listed["id"] for listed in self.status["brokers"] if listed["id"] != int(broker)]
            plan = {"version": 1, "partitions": [{"topic": "demo", "partition": 0, "replicas": others[-3:]}]}
            (path := self._place.events.with_name("plan.json")).write_text(json.dumps(plan))
            ran = self._cli(f"reassign apply {path} --within 2s")
            assert ran.code != Code.BUG, ran.err

    def _damage_log(self, broker: int) -> None:
        """Flip a bit in a broker's first record of demo/0, unless that could be the last copy."""
        (row,) = (listed for listed in self.status["brokers"] if listed["id"] == broker)
        if "damaged" in self.status or len(self.status["topics"][0]["partitions"][0]["isr"]) < 3:
            return
        for path in sorted(Path(row["data_dir"], "demo-0").glob("*.log"))[:1]:
            with path.open("r+b") as file:
                if byte := os.pread(file.fileno(), 1, HEADER_BYTES):
                    os.pwrite(file.fileno(), bytes([byte[0] ^ 1]), HEADER_BYTES)

    def _snapshot(self) -> None:
        self._end_background_steps()
        began, self.status = time.monotonic(), self._client.call("status")
        count = int((self.status["last_fault"] or "f0")[1:])
        reports = {f"f{n}": self._client.call("timeline", fault=f"f{n}") for n in range(1, count + 1)}
        self._client.call(
            "events", lambda message: self._recording.apply(message["event"]), since=self._recording.last_seq
        )
        status, page = self.status, self._recording.values
        state = as_model(status)
        shown = [*health.unhealthy(status, state), *health.planned(status, state), *health.stalled(status)]
        shown += [*conditions.under_replicated(state), *health.on_removed_brokers(state, state.removed)]
        incidents = {name: self._client.call("incident", fault=name) for name in reports}
        timelines = [
            select([reports[part] for part in report.get("injected_with", [name])], incidents[name])
            for name, report in reports.items()
            for select in (timeline_of, summary_of)
        ]
        stops = [self._client.call("stop_report", stop=name) for name in self._recording.model.stops]
        timelines += [summary_of([stop]) for stop in stops]
        incidents |= {stop["stop"]: self._client.call("incident", fault=stop["stop"]) for stop in stops}
        timelines += [timeline_of([stop], incidents[stop["stop"]]) for stop in stops]
        displays = status, shown, timelines, reports, headline(page, status), page, stops, [*incidents.values()]
        shot = Snapshot(began, time.monotonic(), *displays)
        self._log.append(f"--- snapshot {len(self.snapshots)} at {began:.2f}: {health.lines_of(shown)}")
        self.snapshots.append(shot)

    def random_commands(self, rng: random.Random) -> Iterator[str]:
        """Yield three to five commands that make sense in the state in which each is run. The first is no repair."""
        for number in range(rng.randint(3, 5)):
            ids = [broker["id"] for broker in self.status["brokers"]]
            live = [broker["id"] for broker in self.status["brokers"] if broker["state"] == "live"]
            servers = list(self.status["coordination"]["members"]) or ["coordination"]
            choice = rng.uniform(0 if number else 0.2, 1)
            if len(live) < 2 or self.status["coordination"]["state"] != "connected" or choice < 0.2:
                yield rng.choice(REPAIRS)
                continue
            faults = FAULTS[rng.choice([*KINDS, "kill", "kill", "pause", "cut", "cut"])]
            commands = OPERATIONS if choice < 0.42 else STOPS if choice < 0.6 else faults
            (a, b), others = rng.sample(live, 2), ",".join(map(str, ids[2:])) or "clients"
            command = rng.choice(commands).format(
                a=a, b=b, others=others, server=rng.choice(servers), servers=",".join(servers)
            )
            is_possible = not command.startswith(("remove", "!reassign")) or len(ids) > 3
            yield command.replace("1,2", ",".join(map(str, ids[:2]))) if is_possible else "add"

    def repair(self) -> None:
        """Run the commands that `timeline` suggests, which must let clients write again. Then repair the rest."""
        self._end_background_steps(wait=True)
        self.step(
            "heal" if any(fault["kind"] == "request" for fault in self.status["faults"]) else "status", PAUSES_S[2]
        )
        for _ in range(3):  # a broker that returns may reveal another cause
            reports = [
                report for report in self.snapshots[-1].reports.values() if report.get("moments", {}).get("outages")
            ]
            for hint in reports[-1]["repair"] if reports else ():
                self.step(hint.removeprefix("brokerdemo "), LATE_S)
        for command in ("heal", "resume all", "restart dead"):
            self.step(command, 0)
        if any("remove" in step.command and "drain" not in step.command for step in self.steps):
            self.step("config set cluster reassign.delay.ms=500", 0)
            self.step("elect --unclean", 0)
        self._until(lambda: self._cli("restart dead --within 2s") and self._is_healthy())
        self.step("status", SESSION_TIMEOUT_S)
        deadline = time.monotonic() + HEALTHY_WITHIN_S
        while self._snapshot_shows_automatic_move():  # during that, the displays rightly say "so far"
            assert time.monotonic() < deadline, "a move of the controller does not end"
            self.step("status", 0.2)

    def _snapshot_shows_automatic_move(self) -> bool:
        """Return True if the controller was moving leaders or replicas by itself during the latest snapshot."""
        last = self.snapshots[-1]
        stops = [*last.stops, *(stop for incident in last.incidents for stop in incident.get("stops", ()))]
        return any(stop["is_sequel"] and not stop["is_over"] for stop in stops)

    def check(self) -> list[dict]:
        """Stop the cluster, assert that nothing false was said, and return the cluster's events."""
        self.witness.stop()
        lost, ended = self.witness.lost(), self.snapshots[-1].ended
        assert self._cli("down --keep-data").code == 0
        events = state_dir.recorded_events(self._place)
        given_up = [loss for event in events if event["event"] == "records_given_up" for loss in event["records"]]
        wrong = [
            f"{name} has lost offset {offset}, which was not reported as given up"
            for name, offset in sorted(lost)
            if not any(loss["partition"] == name and loss["first"] <= offset <= loss["last"] for loss in given_up)
        ]
        counted = [loss for event in events if event["event"] == "records_lost" for loss in event["records"]]
        wrong += [
            f"{name} has lost offset {offset}, which was not counted as lost"
            for name, offset in sorted(lost)
            if not any(loss["partition"] == name and loss["first"] <= offset <= loss["last"] for loss in counted)
        ]
        names = [*self.snapshots[-1].reports, *(stop["stop"] for stop in self.snapshots[-1].stops)]
        printed = {name: self._cli(f"timeline {name}").out for name in names}
        self._log += printed.values()
        witnessed = [event for event in events if event["t_ns"] / 1e9 < ended]
        timeout_s = self.status["session_timeout_ms"] / 1000
        sequence = Sequence(
            self.witness, self.steps, self.snapshots, witnessed, lost, self.status["certificates"], timeout_s
        )
        false = [*wrong[:3], *false_fields(sequence), *false_statements(sequence), *unchecked_lines(events, printed)]
        false += violated_invariants(sequence)
        assert not false, "\n".join(dict.fromkeys(false))
        return witnessed


@pytest.fixture(autouse=True)
def no_cluster_is_left(home: Path) -> Iterator[None]:
    yield
    stop_all_clusters()


@pytest.fixture
def run(cli):
    def run(line):
        ran = cli(line, COLUMNS="200")
        assert ran.code == 0, (line, ran.err)
        return ran

    return run


def up(run, options):
    run(f"up -d --base-port auto --wait 90s --session-timeout 8s {options}")
    return run("status --json").json
