"""`scenario run` with variants and ratios: the order of the runs, the verdicts and the reports. Runs are simulated."""

import csv
import html
import json
import random
from pathlib import Path
from xml.etree import ElementTree

import pytest
from markdown_it import MarkdownIt

from brokerdemo.scenario import experiment, picture, result_files, runner
from brokerdemo.scenario.discovery import load_file
from brokerdemo.scenario.run import Trouble
from brokerdemo.scenario.variants import variants_of
from tests.brokerdemo.cli.conftest import FAULT, cli, home  # noqa: F401 (fixtures)

FILE = """
from brokerdemo.scenario import scenario

@scenario({})
async def mine(cluster, slow_ms: float = 0, noise: float = 0.05, outcome: str = "good", token: str = ""):
    "A leader dies."
"""


@pytest.fixture
def turns(monkeypatch, tmp_path):
    """Replace each run by a failover of 60 ms, whose election takes `slow_ms` longer. Return the runs that are made."""
    made, rng = [], random.Random(1)

    def simulate(self, run, _work):
        arguments = {"slow_ms": 0, "noise": 0.05, "outcome": "good", **self.result.scenario.arguments}
        made.append((run.number, *self.result.scenario.variant.values()))
        speed = rng.lognormvariate(0, arguments["noise"])
        detected, elected, serving = (speed * ms for ms in (20, 40 + arguments["slow_ms"], 60 + arguments["slow_ms"]))
        stages = {"detected": detected, "controller": detected, "reassigned": elected, "serving": serving}
        run.add_fault({key: FAULT[key] for key in FAULT if key != "moments"} | {"fault": "f1", "stages_ms": stages})
        run.note("writable_ms", "there was no failover" if arguments["outcome"] == "missing" else serving, "f1")
        if arguments["outcome"] == "many":
            for n in range(100):
                run.note("writable_ms", 9000 if n >= 90 else 60, "f1")
        if arguments["outcome"] == "endless":
            del run.samples["writable_ms"]
            run.note("writable_ms", "the outage had not ended", "f1", 5000)
            run.trouble = Trouble("assertion", "story", "too few replicas are in sync")
        if arguments["outcome"] == "blocks":
            Path("out/report.html").mkdir()
            Path("summary.md").mkdir()
        if arguments["outcome"] == "broken":
            run.trouble = Trouble("could_not_run", "setup", "no cluster")
        if arguments["outcome"] == "interrupted" and run.number == 3:
            raise KeyboardInterrupt

    monkeypatch.setattr(runner.Runner, "_on_cluster", simulate)
    monkeypatch.setattr(picture, "is_available", lambda: False)  # it takes a second
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(FILE.format(""))
    return made


@pytest.fixture
def run(cli, turns):  # noqa: F811
    return lambda *words: cli(["scenario", "run", "mine.py", "--out", "out", *words])


def row_of(ran, label):
    return next(line.split() for line in ran.lines if line.split()[:1] == [label])


def test_variants_take_turns_in_a_seeded_order(run, turns):
    orders = []
    for seed in ("1", "1", "2"):
        turns.clear()
        run("--vary", "slow_ms=0,10,20", "--seed", seed)
        orders.append(turns[:])
    assert orders[0] == orders[1] != orders[2]
    assert [number for number, _ in orders[0]] == sorted([1, 2, 3, 4, 5, 6] * 3)
    assert len({orders[0][at][1] for at in range(0, 18, 3)}) > 1, "no variant always comes first"


def test_the_table_has_a_row_for_each_variant(run):
    ran = run("--vary", "slow_ms=0,140", "--vary", "noise=0", "--threshold", "writable_ms:max<100")
    assert ran.code == 10
    assert row_of(ran, "0")[:10] == ["0", "0", "60", "ms", "60", "to", "60", "60", "ms", "passed"]
    *_, verdict, bar = row_of(ran, "140")
    assert verdict == "failed"
    assert max(bar, key=bar.count) in "▓=", "the election is the longest stage"
    assert "--repeat 6 --vary slow_ms=140 --vary noise=0 --threshold" in ran.lines[-2]
    assert ran.lines[-1] == "FAILED  mine[slow_ms=140,noise=0]: threshold writable_ms max<100: 200 ms"
    assert len(ran.lines) < 15
    result = json.loads(Path("out/result.json").read_text())
    assert (result["exit_code"], [row["median"]["value"] for row in result["results"]]) == (10, [60, 200])
    assert [suite.get("failures") for suite in ElementTree.parse("out/junit.xml").getroot()] == ["0", "1"]


def test_one_value_only_overrides(run):
    result = run("--vary", "slow_ms=40", "--vary", "noise=0", "--json").json
    assert (result["schema"], result["metrics"]["writable_ms"]["max"], result["repeat"]) == (
        "brokerdemo.result/1",
        100,
        1,
    )


def test_a_missing_value_is_shown_as_missing(run):
    ran = run("--vary", "outcome=good,missing")
    assert (ran.code, row_of(ran, "missing")) == (0, ["missing", "missing", "measured"])
    assert "6 of 6 values missing: run 1, fault f1: there was no failover" in ran.out
    rows = [row for row in csv.DictReader(Path("out/runs.csv").read_text().splitlines()) if row["missing"]]
    assert {(row["vary:outcome"], row["value"]) for row in rows} == {("missing", "")}


@pytest.mark.parametrize(
    ("vary", "code", "says"),
    [
        ("slow_ms=0,1", 0, "PASSED  mine: "),
        ("slow_ms=0,60", 10, "the stage `elected` has grown from "),
        ("outcome=good,missing", 10, "values missing"),
        ("outcome=missing,good", 11, "in the baseline, 6 of 6 values missing"),
        ("outcome=broken,good", 11, "no cluster"),
    ],
)
def test_a_ratio_refers_to_the_first_variant(vary, code, says, run, turns):
    ran = run("--vary", vary, "--threshold", "writable_ms:ratio<1.3")
    assert (ran.code, says in ran.lines[-1]) == (code, True), ran.out
    assert len(turns) <= 20


def test_a_ratio_of_a_metric_that_nothing_records_gets_no_further_runs(run, turns):
    assert (run("--vary", "slow_ms=0,1", "--threshold", "rejoin_ms:ratio<1.3").code, len(turns)) == (10, 12)


def test_a_run_that_cannot_run_ends_all_variants_on_an_external_cluster(run, turns):
    assert run("--vary", "outcome=good,broken", "--bootstrap", "127.0.0.1:1").code == 11
    assert turns[-1] == (1, "broken")


def test_only_an_undecided_variant_gets_further_runs(run, turns):
    assert run("--vary", "slow_ms=0,1,12", "--threshold", "writable_ms:ratio<1.3").code == 0
    baseline, clear, close = (sum(variant == label for _, variant in turns) for label in ("0", "1", "12"))
    assert clear < close == baseline


def test_noise_beyond_the_budget_is_not_judged(run):
    ran = run("--vary", "noise=2,3", "--threshold", "writable_ms:ratio<1.3", "--repeat", "9", "--budget", "1ms")
    assert (ran.code, ran.lines[-1].startswith("NOT JUDGED"), "too noisy" in ran.lines[-1]) == (11, True, True)
    assert ElementTree.parse("out/junit.xml").find(".//error") is not None


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["--threshold", "writable_ms:ratio<1.3"], "needs a baseline"),
        (["--vary", "slow_ms=1,x"], "expected a number"),
        (["--for", "1m", "--repeat", "2"], "cannot be combined"),
        (["--for", "0s"], "--for"),
        (["--against", "nowhere"], "git worktree add --detach nowhere main"),
        (["--against", ""], "--against is empty"),
        (["--repeat", "0"], "at least 1"),
        (["--only-run", "0"], "at least 1"),
        (["--self-test", "--repeat", "2"], "cannot be combined"),
        (["--cluster", "default"], "--on default"),
        (["--no-like-kafka", "--vary", "like-kafka=true"], "because it is varied"),
        (["--vary", "reassign.delay=1s", "--vary", "reassign.delay.ms=5"], "the same setting"),
        (["--bootstrap", "127.0.0.1:1", "--dry-run", "--threshold", "typo:max<1"], "nothing records"),
        (["mine.py"], "have a scenario mine"),
        (["--junit", "a.txt", "--markdown", "a.txt"], "two reports"),
        (["--junit", "out/result.json"], "two reports"),
        (["--markdown", "mine.py"], "is not a Markdown file"),
        (["--plot", "mine.py"], "neither SVG"),
        (["--plot", "a.svg"], "needs matplotlib"),
        (["--accept", "everything"], "no finding"),
    ],
)
def test_a_wrong_option_is_refused_before_the_first_run(words, says, run, turns):
    ran = run(*words)
    assert (ran.code in (2, 3, 7), says in ran.err, turns) == (True, True, [])
    assert Path("mine.py").read_text() == FILE.format("")


def test_ctrl_c_still_gives_the_table(run):
    ran = run("--vary", "outcome=good,interrupted", "--markdown", "summary.md")
    assert (ran.code, ran.lines[-1].startswith("STOPPED")) == (130, True)
    assert "stopped" in row_of(ran, "interrupted")
    assert json.loads(Path("out/result.json").read_text())["exit_code"] is None
    assert "Stopped" in Path("summary.md").read_text()


def test_a_users_text_stays_text_in_every_report(run, monkeypatch):
    monkeypatch.setattr(picture, "is_available", lambda: True)
    evil = "=<img src=x>|`@ann`$\\oops$ **b**"
    Path("summary.md").write_text("earlier")
    assert run("--vary", f"outcome=good,{evil}", "--markdown", "summary.md", "--plot", "a.svg").code == 0
    page = MarkdownIt("commonmark").enable("table").render(Path("summary.md").read_text())
    assert page.startswith("<p>earlier</p>")
    assert "<code>=&lt;img src=x&gt;|`@ann`$\\oops$ **b**</code>" in page
    assert {row["vary:outcome"] for row in csv.DictReader(Path("out/runs.csv").read_text().splitlines())} == {
        "good",
        f"'{evil}",
    }
    assert evil in ElementTree.parse("a.svg").getroot().itertext()
    report = Path("out/report.html").read_text()
    assert "<img src=x>" not in report
    assert report.index("<table>") < report.index("data:image/svg+xml") < report.index("<main>")


@pytest.mark.parametrize(("place", "code", "variants"), [(0, 0, {"0"}), (1, 10, {"0", "60"})])
def test_a_declared_ratio_takes_turns_with_the_first_variant_in_pytest(place, code, variants, turns, home):  # noqa: F811
    Path("mine.py").write_text(FILE.format('vary={"slow_ms": [0, 60]}, thresholds={"writable_ms": "ratio<1.3"}'))
    (declared,) = load_file(Path("mine.py"))
    result = experiment.run_variant(variants_of(declared, {}), place, runner.RunOptions(out=Path("out")))
    assert (result.exit_code, {variant for _, variant in turns}) == (code, variants)


def test_scenarios_with_different_metrics_share_a_table(run):
    other = FILE.format("").replace("mine", "other")
    Path("mine.py").write_text(FILE.format("metrics={'own': 'rate'}") + other)
    ran = run("--vary", "slow_ms=0,1")
    assert (ran.code, ran.lines[-1]) == (0, "MEASURED  mine, other: 24 runs")


def test_many_values_of_one_run_give_no_interval(run):
    ran = run("--vary", "outcome=good,many", "--repeat", "1")
    assert "interval" not in ran.out
    assert json.loads(Path("out/result.json").read_text())["results"][1]["median"]["low"] is None


def test_the_picture_and_the_summary_have_the_judged_value_and_the_reason(run, monkeypatch):
    monkeypatch.setattr(picture, "is_available", lambda: True)
    files = ["--markdown", "summary.md", "--plot", "a.svg"]
    ran = run("--vary", "outcome=many,endless", "--threshold", "writable_ms:p(99)<2345", *files)
    assert row_of(ran, "endless")[1:5] == [">5000", "ms", "(not", "ended)"]
    texts = set(ElementTree.parse("a.svg").getroot().itertext())
    assert {"failed: writable_ms p(99)<2345: 9000 ms (p(99)", "failed: too few replicas are in sync"} <= texts
    assert {"limit", "judged value", "not ended"} <= texts
    assert "| **failed** `6 of 6 values missing: run 1, fault f1: the outage" in Path("summary.md").read_text()


def test_a_second_command_keeps_the_earlier_results_elsewhere(run, home):  # noqa: F811
    assert run("--vary", "slow_ms=0,900", "--threshold", "writable_ms:max<500", "--junit", "j.xml").code == 10
    Path("out/notes").mkdir()
    ran = run("--junit", "j.xml")
    assert (ran.code, [path.name for path in Path("out").iterdir() if path.is_dir()]) == (0, ["notes"])
    (aside,) = home.glob("runs/replaced-*")
    assert aside.name in ran.err
    assert all("<failure" in (aside / name).read_text() for name in ("junit.xml", "earlier-j.xml"))
    assert (aside / "2-mine-slow_ms=900" / "result.json").exists()


@pytest.mark.parametrize(("directories", "junit"), [([Path("out")], None), ([], Path("j.xml"))])
def test_a_place_that_another_command_writes_to_is_refused(directories, junit, run, turns):
    with result_files.claimed(directories, junit):
        ran = run("--junit", "j.xml")
    assert (ran.code, "another run is writing" in ran.err, turns) == (4, True, [])


@pytest.mark.parametrize(("limit", "code", "verdict"), [(500, 7, "PASSED"), (1, 10, "FAILED")])
def test_a_report_that_cannot_be_written_costs_neither_the_verdict_nor_the_others(limit, code, verdict, run):
    files = ["--markdown", "summary.md", "--junit", "j.xml"]
    ran = run("--vary", "outcome=blocks", "--threshold", f"writable_ms:max<{limit}", *files)
    assert (ran.code, ran.lines[-1].split()[0]) == (code, verdict)
    assert all(f"{name} cannot be written" in ran.err for name in ("out/report.html", "summary.md"))
    assert "<testcase" in Path("j.xml").read_text()


def test_the_report_says_what_has_run_and_how_to_repeat_it_without_secrets(run):
    kill = ["--bootstrap", "127.0.0.1:1", "--kill", "ctl --key sesame {broker}"]
    ran = run("--vary", "token=tiger,lion", "--seed", "7", *kill)
    page = Path("out/report.html").read_text()
    assert "A leader dies.</p><p>Load: none. Seed 7." in page
    assert "brokerdemo scenario run mine.py --seed 7 --repeat 6 --vary 'token=***1,***2'" in html.unescape(page)
    written = [ran.out, *(f"{path} {path.read_text()}" for path in Path("out").rglob("*.*"))]
    assert [word for word in ("tiger", "sesame") if word in "".join(written)] == []


@pytest.mark.parametrize(
    ("source", "says"),
    [
        ("scenario(brokers=1)(other)", "declares other, which would not run"),
        ("a, b = scenario(brokers=1)(other), scenario(brokers=2)(other)", "declares other more than once"),
    ],
)
def test_no_declaration_is_dropped_or_hidden(source, says, run):
    Path("mine.py").write_text(f"{FILE.format('')}\nasync def other(cluster): ...\n{source}\n")
    ran = run()
    assert (ran.code, says in ran.err) == (11, True)
