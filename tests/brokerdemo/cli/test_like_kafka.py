"""How `--like-kafka` and `--set` are combined with the other options and their sources. No cluster starts."""

import json
from pathlib import Path

import pytest

from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.broker.settings.like_kafka import LIKE_KAFKA_SETTINGS
from brokerdemo.broker.settings.model import CLUSTER, as_text
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.scenario import scenario
from brokerdemo.testing.harness.control import fresh_cluster
from brokerdemo.testing.harness.control.cluster_arguments import options_of
from tests.brokerdemo.cli.conftest import Cli, Fake
from tests.brokerdemo.cli.passed_arguments import Passed, _project, passed  # noqa: F401

# ruff: noqa: F811
OURS, KAFKAS = (1500, True), (9000, False)
COMMANDS = ["up -d {}", "run {} -- true", "scenario run kill_master {}"]


def timing(described) -> tuple[int, bool]:
    return described.session_timeout_ms, described.certificates


@pytest.mark.parametrize("command", COMMANDS)
def test_the_switch_comes_from_the_command_line_or_a_file(command: str, passed: Passed) -> None:
    assert timing(passed(command.format(""))[0]) == OURS
    assert timing(passed(command.format("--like-kafka"))[0]) == KAFKAS
    Path("brokerdemo.toml").write_text("like-kafka = true")
    assert timing(passed(command.format(""))[0]) == KAFKAS
    assert timing(passed(command.format("--no-like-kafka"))[0]) == OURS


@pytest.mark.parametrize("command", COMMANDS)
def test_a_file_overrides_the_defaults_that_the_switch_chooses(command: str, passed: Passed) -> None:
    Path("brokerdemo.toml").write_text('session-timeout = "18s"')
    assert timing(passed(command.format("--like-kafka"))[0]) == (18_000, False)


def test_our_defaults_can_be_asked_for_together_with_the_switch(passed: Passed) -> None:
    options = passed("up -d --like-kafka --session-timeout 1500ms --certificates --kafka-version 3")[0]
    assert timing(options) == OURS
    assert options.kafka_version == 3
    assert UpOptions.from_json(json.loads(json.dumps(options.to_json()))) == options


def test_none_turns_certificates_off_as_it_did_before_the_switch() -> None:
    async def story(cluster: object) -> None: ...

    assert scenario()(story).certificates is options_of({}).certificates is True
    assert scenario(certificates=None)(story).certificates is options_of({"certificates": None}).certificates is False


def test_each_default_of_the_switch_is_a_valid_cluster_setting() -> None:
    texts = {name: as_text(value) for name, value in LIKE_KAFKA_SETTINGS.items()}
    assert SETTINGS.check(CLUSTER, texts) == (LIKE_KAFKA_SETTINGS, [])


@pytest.mark.parametrize(
    "text",
    [
        'set = ["num.partitions=3", "log.cleanup.policy=compact,delete"]',
        'set = "num.partitions=3, log.cleanup.policy=compact,delete"',
        '[set]\nnum.partitions = 3\n"log.cleanup.policy" = ["compact", "delete"]',
        '[up.set]\nnum.partitions = 3\nlog.cleanup.policy = "compact,delete"',
    ],
)
def test_an_option_overrides_one_setting_of_a_file_and_keeps_the_others(text: str, passed: Passed) -> None:
    Path("brokerdemo.toml").write_text(text)
    settings = dict(passed("up -d --set num.partitions=4 --set log.level=debug")[0].settings)
    assert settings == {"num.partitions": "4", "log.cleanup.policy": "compact,delete", "log.level": "debug"}


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ("--set num.partitions=3 --set colour", "'colour' is not KEY=VALUE"),
        ("--set num.partitons=3", "did you mean num.partitions?"),
        ("--set num.partitions=0", "0 is out of bounds"),
        ("--set retention.ms=1", "use log.retention.ms"),
        ("--set log.segment.bytes=1000 --like-kafka", "Kafka 4 requires at least"),
    ],
)
def test_an_invalid_setting_is_a_usage_error(options: str, says: str, cli: Cli) -> None:
    ran = cli(f"up -d {options}")
    assert ran.code == Code.USAGE
    assert says in " ".join(ran.err.split())


SCENARIOS = '''
from brokerdemo.scenario import scenario

@scenario(like_kafka=True, session_timeout="1500ms")
async def declared(cluster):
    """Do nothing."""

@scenario(like_kafka=False)
async def declined(cluster):
    """Do nothing."""
'''


def test_only_the_option_overrides_the_switch_of_a_scenario(passed: Passed) -> None:
    Path("mine.py").write_text(SCENARIOS)
    assert timing(passed("scenario run mine.py::declared")[0]) == (1500, False)
    assert timing(passed("scenario run mine.py::declared --no-like-kafka")[0]) == OURS
    Path("brokerdemo.toml").write_text("like-kafka = true")
    assert timing(passed("scenario run mine.py::declined")[0]) == OURS
    assert timing(passed("scenario run mine.py::declined --like-kafka")[0]) == KAFKAS


def test_a_scenario_is_judged_by_its_external_thresholds(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    started = []

    def stop(options: UpOptions) -> None:
        started.append(options)
        raise ClusterError(Code.CONFLICT, "stopped by the test")

    monkeypatch.setattr(fresh_cluster, "fresh_cluster", stop)
    ran = cli("scenario run kill_master --like-kafka --json")
    assert started[0].like_kafka
    assert "--like-kafka" in ran.err.partition("rerun")[2]
    assert "writable_ms" in [skipped["metric"] for skipped in json.loads(ran.out)["skipped_thresholds"]]


@pytest.mark.parametrize("cluster", ["--on default", "--bootstrap 127.0.0.1:1"])
def test_the_switch_cannot_change_a_running_cluster(cluster: str, fake: Fake, cli: Cli) -> None:
    ran = cli(f"scenario run kill_master {cluster} --like-kafka")
    assert ran.code == Code.USAGE
    assert "--like-kafka cannot change the running cluster" in ran.err
