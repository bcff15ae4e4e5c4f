"""Where the commands that start a cluster take the Kafka version from. No cluster starts."""

from operator import attrgetter
from pathlib import Path

import pytest

from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.harness.control import fresh_cluster
from tests.brokerdemo.cli.conftest import Cli, Fake
from tests.brokerdemo.cli.passed_arguments import Passed, _project, passed  # noqa: F401

# ruff: noqa: F811
COMMANDS = {
    "up -d {}": "kafka_version",
    "run {} -- true": "kafka_version",
    "explore true --topic orders {}": "cluster.options.kafka_version",
    "certify true {}": "cluster.options.kafka_version",
    "scenario run kill_master {}": "kafka_version",
}
SCENARIO = '''
from brokerdemo.scenario import scenario

@scenario(kafka_version=3)
async def old(cluster):
    """Do nothing."""
'''


@pytest.mark.parametrize("command", COMMANDS)
def test_the_option_overrides_the_environment_which_overrides_the_file(
    command: str, passed: Passed, monkeypatch: pytest.MonkeyPatch
) -> None:
    def version(option: str = "") -> int:
        return attrgetter(COMMANDS[command])(passed(command.format(option))[0])

    Path("brokerdemo.toml").write_text("kafka-version = 4")
    assert version() == 4
    monkeypatch.setenv("BROKERDEMO_KAFKA_VERSION", "3")
    assert (version(), version("--kafka-version 4")) == (3, 4)


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("value", ["5", "4.3"])
def test_an_unknown_version_is_a_usage_error(command: str, value: str, cli: Cli) -> None:
    assert cli(command.format(f"--kafka-version {value}")).code == 2


def test_the_error_names_the_file_that_has_an_unknown_version(cli: Cli) -> None:
    Path("brokerdemo.toml").write_text("kafka_version = 4.3")
    ran = cli("certify true")
    assert (ran.code, "brokerdemo.toml: kafka-version: '4.3' is not a Kafka version" in " ".join(ran.err.split())) == (
        2,
        True,
    )


def test_only_the_option_overrides_the_version_of_a_scenario(passed: Passed) -> None:
    Path("old.py").write_text(SCENARIO)
    Path("brokerdemo.toml").write_text("kafka-version = 4")
    lines = ("scenario run old.py", "scenario run old.py --kafka-version 4")
    assert [passed(line)[0].kafka_version for line in lines] == [3, 4]


@pytest.mark.parametrize(("option", "version"), [("", 3), ("--kafka-version 4", 4)])
def test_a_scenario_starts_its_cluster_with_the_version(
    option: str, version: int, cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    versions = []

    def stop(options: UpOptions) -> None:
        versions.append(options.kafka_version)
        raise ClusterError(Code.CONFLICT, "stopped by the test")

    monkeypatch.setattr(fresh_cluster, "fresh_cluster", stop)
    rerun = cli(f"scenario run kill_master {option}").out.partition("rerun")[2]
    assert (versions, "--kafka-version 4" in rerun) == ([version], version == 4)


@pytest.mark.parametrize("cluster", ["--on default", "--bootstrap 127.0.0.1:1"])
def test_the_version_of_a_running_cluster_cannot_be_chosen(cluster: str, fake: Fake, cli: Cli) -> None:
    ran = cli(f"scenario run kill_master {cluster} --kafka-version 4")
    assert (ran.code, "cannot change the running cluster" in ran.err) == (2, True)
