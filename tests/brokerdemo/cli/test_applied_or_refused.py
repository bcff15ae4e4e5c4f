"""An input that a command cannot apply is refused with exit code 2, before anything is started or changed."""

import shlex
from collections.abc import Callable
from pathlib import Path

import pytest

from brokerdemo.cli import produce
from brokerdemo.cli.app import globals_first
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.processes import launcher
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka.record_batch import Record
from tests.brokerdemo.cli.conftest import Cli
from tests.brokerdemo.cli.passed_arguments import Passed
from tests.brokerdemo.cli.passed_arguments import _project as _project
from tests.brokerdemo.cli.passed_arguments import passed as passed

READERS = ["up -d", "run -- true", "certify true", "explore true --topic t", "scenario run kill_master"]


@pytest.fixture(autouse=True)
def _nothing_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(launcher, "start", lambda *arguments: pytest.fail("a cluster was started"))


def refusal(cli: Cli, line: str | list[str], **variables: str) -> str:
    ran = cli(line, **variables)
    assert ran.code == 2, ran.err
    return " ".join(ran.err.split())


@pytest.mark.parametrize("line", READERS)
@pytest.mark.parametrize("text", ["broker = 3", "brokers =", 'brokers = "many"', "seeds = 1\n[up]"])
def test_a_file_with_a_mistake_stops_each_command_that_reads_it(line: str, text: str, cli: Cli) -> None:
    Path("brokerdemo.toml").write_text(f"like-kafka = true\n{text}")
    assert "brokerdemo.toml" in refusal(cli, line)


@pytest.mark.parametrize("line", ["down --all", "up --help", "scenario list", "version"])
def test_other_commands_work_despite_such_a_file(line: str, cli: Cli) -> None:
    Path("brokerdemo.toml").write_text("broker = 3")
    assert cli(line).code == 0


def test_a_file_that_cannot_be_read_is_not_taken_for_a_missing_one(cli: Cli) -> None:
    Path("brokerdemo.toml").symlink_to("moved.toml")
    assert "brokerdemo.toml" in refusal(cli, "up -d")


@pytest.mark.parametrize("line", READERS)
def test_a_misspelt_variable_is_refused(line: str, cli: Cli) -> None:
    assert "rename it to BROKERDEMO_LIKE_KAFKA" in refusal(cli, line, BROKERDEMO_LIKEKAFKA="1")


@pytest.mark.parametrize("option", ["--sasl", "--data"])
def test_an_empty_value_is_not_taken_for_a_missing_option(option: str, cli: Cli) -> None:
    assert f"{option} is empty" in refusal(cli, ["up", "-d", option, ""])


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("up -n 2 --broker-ids 1-3", "--brokers is 2, but broker-ids names 3"),
        ("up --connect 127.0.0.1:1 --coordination 3", "do not apply with --connect"),
        ("up --connect 127.0.0.1:1 --coordination-host 127.0.0.2", "do not apply with --connect"),
        ("up --topic a:1:1 --topic a:2:1", "topic a is given twice"),
        ("up --topic none --topic a", "'none' cannot be combined"),
        ("up --session-timeout 3s --set session.timeout.ms=9000", "contradicts the session timeout"),
        ("up --set KAFKA_CREATE_TOPICS=a:1:1:tight", "is not a topic"),
        ("up --host 0.0.0.0 --set unclean.leader.election.enable=true", "works on loopback only"),
        ("up -n 1 --topic t:1:2", "try: -n 2, or"),
        ("up --cluster a --name b", "--cluster and --name both"),
        ("down --all -y --cluster a", "--cluster and --all both"),
        ("topics list --cluster a --bootstrap=127.0.0.1:1", "--cluster and --bootstrap both"),
        ("run --cluster a --set num.partitions=3 -- true", "starts a cluster of its own"),
        ("certify true --cluster a", "starts a cluster of its own"),
        ("certify true --bootstrap 127.0.0.1:1 -n 5", "--brokers cannot change the running cluster"),
        ("certify true --reads in --writes out --feed-from orders.txt --feed-from orders.txt", "2 sets of records"),
        ("certify true --reads in:2 --writes out --topic in:6", "topic in is given twice"),
        ("explore true --topic t --list --junit out.xml", "no result for --junit"),
        ("status --watch --check", "--watch has no end"),
        ("consume t --json --format %k", "--format and --json"),
    ],
)
def test_options_that_contradict_each_other_are_refused(line: str, says: str, cli: Cli) -> None:
    assert says in refusal(cli, line)


def test_no_cluster_is_stopped_if_the_data_of_one_cannot_be_kept(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_dir, "running", lambda: ["mine", "run-1"])
    monkeypatch.setattr(state_dir, "read_cluster_json", lambda place: {"is_temporary": place.name == "run-1"})
    assert '"run-1" cannot be kept' in refusal(cli, "down --all -y --keep-data")


def test_a_repeated_header_is_written_twice(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    def stop(topic: str, record_of: Callable[[bytes, int], Record], *more: object, **named: object) -> None:
        headers.extend(record_of(b"", 0).headers)
        raise ClusterError(Code.CONFLICT, "stopped by the test")

    headers: list[object] = []
    monkeypatch.setattr(produce, "_Production", stop)
    cli("produce t -H via=a -H via=b")
    assert headers == [("via", b"a"), ("via", b"b")]


def test_settings_that_describe_the_cluster_are_applied_as_its_options(passed: Passed) -> None:
    options = passed("up --topic a:2:1 --set KAFKA_CREATE_TOPICS=a:1:1,b:3:2 --set session.timeout.ms=18000")[0]
    assert [topic.text for topic in options.initial_topics] == ["a:2:1", "b:3:2"]
    assert (options.session_timeout_ms, options.selected_settings.note) == (18_000, "")


def test_the_topics_of_an_image_can_have_a_cleanup_policy_and_another_separator(passed: Passed) -> None:
    line = ["up", "--set", "KAFKA_CREATE_TOPICS=a:1:1;b:2:1:compact", "--set", "KAFKA_CREATE_TOPICS_SEPARATOR=;"]
    topics = passed(shlex.join(line))[0].initial_topics
    assert [(it.text, it.settings) for it in topics] == [
        ("a:1:1", {}),
        ("b:2:1:compact", {"cleanup.policy": "compact"}),
    ]


@pytest.mark.parametrize("line", ["zk --cluster a get -b /x", "up --cluster a --name a"])
def test_an_option_that_selects_no_other_cluster_passes(line: str) -> None:
    assert globals_first(line.split())[:2] == ["--cluster", "a"]


def test_the_command_line_overrides_what_contradicts_it_in_a_file(passed: Passed) -> None:
    Path("brokerdemo.toml").write_text('broker-ids = "4-6"\ncoordination = 3')
    options = passed("up -n 2 --connect 127.0.0.1:1")[0]
    assert (options.ids, options.coordination) == ((1, 2), 1)
