"""Runs seeded sequences of faults and repairs, and compares what brokerdemo says with an independent witness.

After each step the test waits until the znodes have been quiet for `QUIET_S`, so that is how late a display may be.
It then reads `status`, `timeline` and the page's data once, and the witness writes to every partition. The step is
observed again only if the witness itself sees the znodes change meanwhile, and never because a claim disagrees.

`SEQUENCES=40:60` selects the seeds of the long test. A sequence mostly waits, so several can run on each core.
"""

import os
import random
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Self

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.dashboard.headline import headline
from brokerdemo.dashboard.recording import Recording
from brokerdemo.observe.fault_chart import chart_of
from brokerdemo.observe.joint_report import joint_report
from tests.brokerdemo.cli.conftest import Cli, stop_all_clusters
from tests.brokerdemo.cli.witness import Witness, Znodes

pytestmark = pytest.mark.timeout(400, method="signal")

SESSION_TIMEOUT_MS = 2_000
QUIET_S = 2.6
"""Longer than the session timeout, `replica.lag.time.max.ms` and a short `reassign.delay.ms`."""
FAULTS = [
    *["kill {a}"] * 4, "kill {a},{b}", "kill {a} -s TERM", "kill {a} --lose-disk", "kill all", "kill coordination",
    "pause {a}", "pause {a}", "pause {a} --for 300ms", "pause all", "pause coordination",
    "cut {a}", "cut {a} {b}", "cut {a} clients", "cut {a} coordination", "cut 1,2 {others}", "slow {a} 20ms",
    "zk delete /master", "zk delete /workers/{a}",
]  # fmt: skip
REPAIRS = ["heal", "resume all", "restart {dead}", "restart {dead}", "elect --unclean demo"]


class Lecture:
    """A cluster on which commands are run, and the comparison of each display with the witness."""

    def __init__(self, cli: Cli, *, brokers: int, load: int, certificates: bool, moves: bool) -> None:
        self._cli, self.brokers, self._certificates, self._moves = cli, brokers, certificates, moves
        options = f"-n {brokers} --load {load} --session-timeout {SESSION_TIMEOUT_MS}ms --base-port auto --wait 90s"
        started = cli(f"up -d {options}" + ("" if certificates else " --no-certificates"))
        assert started.code == 0, started.err
        delay_s = 1 if moves else 600  # no timer may expire long after the cluster has become quiet
        delays = f"reassign.delay.ms={delay_s}000 leader.imbalance.check.interval.seconds={delay_s}"
        self.run(f"config set cluster replica.lag.time.max.ms=1500 {delays}")
        self.witness = Witness(self.run("status --json").json["coordination"]["connect"], "demo")
        self.znodes = self.witness.znodes()
        self.unwritable = self.witness.unwritable(self.znodes)
        self.dead: set[int] = set()
        self.has_coordination = True
        self._log: list[str] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        if error is not None:
            error.add_note("\n".join(self._log))
        self._cli("resume all")  # so that the witness can close its session
        self.witness.close()

    def run(self, command: str):
        ran = self._cli(command, COLUMNS="200")
        assert ran.code in (0, 4, 5, 6), f"{command}: {ran.err}"
        return ran

    def step(self, command: str) -> None:
        """Run a command, wait until the cluster is quiet, and check every claim."""
        before, verb = self.znodes, command.split()[0]
        ran = self.run(command if verb == "zk" else f"{command} --json")
        self._log.append(f"$ brokerdemo {command}   (exit {ran.code})\n{ran.err}")
        if "coordination" in command and verb == "pause":
            self.has_coordination = False
        elif command.startswith(("resume all", "resume coordination", "kill coordination")):
            self.has_coordination = True
        status, timeline, text, page = self._observe()
        self._log += [text, f"witness: unwritable {sorted(self.unwritable)}, {self.znodes}"]
        self.dead = {broker["id"] for broker in status["brokers"] if broker["pid"] is None}
        self._check_status(status)
        self._check_page(page, status, timeline)
        if timeline is not None:
            self._check_timeline(timeline, text)
        if verb in ("kill", "pause") and "faults" in ran.json:
            self._check_command(joint_report(ran.json["faults"]))
        if verb in ("kill", "pause", "cut", "slow", "zk") and ran.code in (0, 5) and self.has_coordination:
            self._check_detection(command, timeline, before)

    def _observe(self):
        for _ in range(5):
            if self.has_coordination:
                self.znodes = self.witness.quiet_znodes(QUIET_S)
            else:
                time.sleep(QUIET_S)  # there is no znode to watch, and the brokers' fences are timers
            page = Recording(state_dir.recorded_events(state_dir.select()))  # before `timeline` causes a new check
            status, timeline, text = self.run("status --json").json, None, ""
            if status["last_fault"]:
                last = self.run("timeline --json").json
                ids = last.get("injected_with", [last["fault"]])
                timeline = joint_report([self.run(f"timeline {name} --json").json for name in ids])
                text = self.run("timeline").out
            self._status_text = self.run("status").out
            self.unwritable = self.witness.unwritable(self.znodes)
            if not self.has_coordination or self.witness.znodes() == self.znodes:
                return status, timeline, text, page
        raise AssertionError("the znodes change whenever the witness writes")

    def _check_status(self, status) -> None:
        partitions = {f"demo/{one['partition']}": one for one in status["topics"][0]["partitions"]}
        offline = {name for name, one in partitions.items() if one["leader"] < 0}
        blocked = re.findall(r"clients cannot write to (.*?) until", self._status_text)
        named, more = set(re.findall(r"demo/\d", " ".join(blocked))), re.findall(r"and (\d) more", " ".join(blocked))
        assert offline | named <= self.unwritable
        assert len(offline | named) + sum(map(int, more)) == len(self.unwritable)
        assert f"offline {len(offline)} " in self._status_text
        if self.has_coordination:
            assert status["controller"]["id"] == self.znodes.controller
            assert {one["id"] for one in status["brokers"] if one["epoch"]} == self.znodes.workers.keys()
            for name, leader in self.znodes.leaders.items():
                assert partitions[name]["leader"] == (leader if leader in self.znodes.workers else -1), name

    def _check_page(self, page: Recording, status, timeline) -> None:
        values, shown = page.values, headline(page.values, status)
        if self.unwritable:
            assert re.search("offline|not writable|does not answer", shown["title"]), shown
        else:
            assert shown["title"].startswith("Every partition"), shown
        if self.has_coordination:
            assert values["controller"]["broker"] == self.znodes.controller
            registered = {int(key.rpartition("/")[2]) for key in values if key.startswith("znode /workers/")}
            assert registered == self.znodes.workers.keys()
            assert {name: values[f"partition {name}"]["leader"] for name in self.znodes.leaders} == self.znodes.leaders
        if timeline is not None:
            summary = values[f"fault {timeline['fault']}"]
            assert (summary["outcome"] == "not recovered") == self._has_outage(timeline), summary
            assert "not over" not in summary["verdict"]["title"], summary
            assert page.replay(timeline["fault"])["steps"][0]["title"]

    def _has_outage(self, timeline) -> bool:
        """Return True if the witness cannot write, or if a partition that it does not write to is said to be down."""
        return bool(self.unwritable or timeline["moments"]["outages"])

    def _check_timeline(self, timeline, text: str) -> None:
        moments = timeline["moments"]
        assert _unwritable_in(timeline) == self.unwritable
        assert (moments["writable_ms"] is None) == self._has_outage(timeline)
        assert bool(re.search(r"not recovered|partitions? \w+ .*until", text)) == self._has_outage(timeline)
        assert not (
            self.unwritable and re.search(r"^recovered|nothing to recover|no broker was lost", text, re.MULTILINE)
        )
        if self.has_coordination:
            znodes = self.znodes
            is_in_sync = all(znodes.replicas[p] <= znodes.isrs[p] & znodes.workers.keys() for p in znodes.leaders)
            if not is_in_sync:
                assert moments["replicated_ms"] is None
            elif len(znodes.workers) == self.brokers and not self.run("status --check").code:
                assert moments["replicated_ms"] is not None

    def _check_command(self, report) -> None:
        """Check what `kill` or `pause` said when it returned: a recovery must hold, and so must a prediction."""
        if chart_of(report).result.startswith("recovered"):
            assert not self.unwritable
        for outage in report["moments"]["outages"]:
            partitions = {name for name in outage["partitions"] if name.startswith("demo/")}
            if re.search("returns|healed", outage["until"]) and outage["in_ms"] is None:
                assert partitions <= self.unwritable, outage
            elif outage["until"] == "replicas move" and self._moves and not self.run("status --json").json["faults"]:
                assert not partitions & self.unwritable, outage
        if report["recovered"] and not self._moves:
            leaders = {f"demo/{one['partition']}": one["to"] for one in report["moved"] if one["topic"] == "demo"}
            assert leaders.items() <= self.znodes.leaders.items()

    def _check_detection(self, command: str, timeline, before: Znodes) -> None:
        """Check how the fault of this command is said to have been detected."""
        targets = {one for one in timeline.get("targets", [timeline["target"]]) if one in before.workers}
        left = {broker for broker in targets if self.znodes.workers.get(broker) != before.workers[broker]}
        by, detected_ms = timeline["detected_by"], timeline["stages_ms"]["detected"]
        if command.startswith("zk"):
            assert (timeline["znode"], by) == (command.split()[-1], "deletion")
        elif not left:
            assert by in (None, "exit")
        elif "TERM" in command and by == "goodbye":
            assert timeline["exited_ms"] is not None or timeline["settled"]
        elif command.startswith("kill") and self._certificates:
            assert by == "certificate"
        else:
            assert by == "session_timeout"
            assert SESSION_TIMEOUT_MS / 3 <= detected_ms <= SESSION_TIMEOUT_MS + QUIET_S * 1000

    def follow_the_hints(self) -> None:
        """Run the commands that `timeline` suggests, which must let clients write again."""
        for _ in range(2):  # a broker that returns may reveal a second cause
            if self.unwritable:
                hints = self.run("timeline --json").json["repair"]
                assert hints, "clients cannot write, and timeline suggests nothing"
                for hint in hints[:-1]:
                    self.run(hint.removeprefix("brokerdemo "))
                self.has_coordination = True
                self.step(hints[-1].removeprefix("brokerdemo "))
        assert not self.unwritable

    def check_losses(self) -> None:
        """Repair everything, and check that each acknowledged record which is missing was reported as given up."""
        for command in ("heal", "resume all", "restart dead"):
            self.run(command)
        events = state_dir.recorded_events(state_dir.select())
        given_up = [one for event in events if event["event"] == "records_given_up" for one in event["records"]]
        for name, offset in self.witness.lost(self.witness.znodes()):
            assert any(one["partition"] == name and one["first"] <= offset <= one["last"] for one in given_up)

    def random_commands(self, rng: random.Random) -> Iterator[str]:
        """Yield two to four commands that make sense in the state in which each is run. The first is a fault."""
        for number in range(rng.randint(2, 4)):
            registered = sorted(self.znodes.workers.keys() - self.dead)
            if not self.has_coordination:
                yield "resume all"
            elif len(registered) < 2 or (number and rng.random() < 0.3):
                dead = rng.choice(sorted(self.dead)) if self.dead else "dead"
                yield rng.choice(REPAIRS if registered else REPAIRS[:-1]).format(dead=dead)
            else:
                (a, b), others = rng.sample(registered, 2), ",".join(map(str, range(3, self.brokers + 1)))
                yield rng.choice(FAULTS).format(a=a, b=b, others=others)


@pytest.fixture(autouse=True)
def no_cluster_is_left(home: Path) -> Iterator[None]:
    yield
    stop_all_clusters()


def _unwritable_in(report) -> set[str]:
    return {
        name for outage in report["moments"]["outages"] for name in outage["partitions"] if name.startswith("demo/")
    }


@pytest.mark.parametrize(
    "commands",
    [
        ["kill 1", "kill 2"],
        pytest.param(["zk delete /master", "pause all"], marks=pytest.mark.long),
        pytest.param(["cut 3 coordination", "pause all"], marks=pytest.mark.long),
        pytest.param(["kill 2 -s TERM", "kill 3 -s TERM"], marks=pytest.mark.long),
        pytest.param(["zk delete /workers/2", "cut 1,2 3", "heal"], marks=pytest.mark.long),
        pytest.param(["kill 1", "pause 2", "kill 3", "restart 1", "elect --unclean demo"], marks=pytest.mark.long),
    ],
    ids=lambda commands: ", ".join(commands),
)
def test_a_lecture_agrees_with_the_witness(commands: list[str], cli: Cli) -> None:
    with Lecture(cli, brokers=3, load=0, certificates=True, moves=False) as lecture:
        for command in commands:
            lecture.step(command)
        lecture.follow_the_hints()
        lecture.check_losses()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(*map(int, os.environ.get("SEQUENCES", "0:200").split(":"))))
def test_a_random_sequence_agrees_with_the_witness(seed: int, cli: Cli) -> None:
    rng = random.Random(seed)
    shape = {"brokers": rng.choice([3, 5, 5]), "load": rng.choice([0, 0, 20]), "certificates": rng.random() < 0.8}
    with Lecture(cli, **shape, moves=rng.random() < 0.3) as lecture:
        for command in lecture.random_commands(rng):
            lecture.step(command)
        lecture.follow_the_hints()
        lecture.check_losses()
