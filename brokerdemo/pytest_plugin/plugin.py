"""The pytest plugin's entry point: adds the options, and loads the hooks and fixtures if they can work here.

Pytest loads the plugin wherever brokerdemo is installed. This module must therefore work with any pytest, and none of
the plugin's modules imports trio, kazoo or the harness until a fixture or a scenario is used.
"""

import inspect
import os
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from brokerdemo.cluster.external.commands import ExternalOptions
    from brokerdemo.pytest_plugin.lifecycle import Lifecycle
    from brokerdemo.testing.harness.zookeeper.fixture import ZooKeeper


def _why_unsupported() -> str:
    if os.name != "posix":
        return "brokerdemo needs Linux or macOS\n  try: run the tests in WSL or in a container"
    if not hasattr(pytest, "StashKey") or "wrapper" not in inspect.signature(pytest.hookimpl).parameters:
        return "brokerdemo's fixtures need a newer pytest and pluggy\n  try: pip install -U pytest pluggy"
    return ""


UNSUPPORTED = _why_unsupported()
"""The reason why the fixtures cannot work here, or an empty string."""
if UNSUPPORTED:
    pytest_plugins = ["brokerdemo.pytest_plugin.unsupported"]
else:
    pytest_plugins = [f"brokerdemo.pytest_plugin.{name}" for name in ("summary", "hooks", "fixtures", "explore_marker")]
    IN_USE: pytest.StashKey[Lifecycle] = pytest.StashKey()
    """The cluster of a test, and in the session's stash that of `session_brokers`."""
    ZOOKEEPER_IN_USE: pytest.StashKey[ZooKeeper] = pytest.StashKey()
    """The coordination service of a test."""
    CRASHES = pytest.StashKey[list[str]]()
    """A description of each crash of a service in the body of a test."""
    VARIANT = pytest.StashKey[str]()
    """A suffix for the report directory, which distinguishes the runs of a test under the `explore` marker."""

_MARKER = (
    "brokers(n=5, topics={'demo': (6, 3)}, coordination=1, settings={}, isolate=True, ...): configure the `brokers` "
    "and `zookeeper` fixtures, also with options of `brokerdemo up` such as like_kafka, session_timeout or racks"
)
_COMMANDS = ("kill", "stop", "restart", "pause", "resume")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini(
        "brokers_isolate", "Restore topics, consumer groups and settings after each test", type="bool", default=True
    )
    parser.addini(
        "brokers_like_kafka",
        "true is --brokers-like-kafka; false keeps the quick failovers, without the reminder in the summary",
        type="bool",
        default=None,
    )
    group = parser.getgroup("brokerdemo", "broker clusters and scenarios")
    group.addoption(
        "--brokers-like-kafka",
        action="store_true",
        help="Give all clusters the defaults of Apache Kafka 4, including failovers of about 9 s",
    )
    group.addoption(
        "--brokers-keep",
        action="store_true",
        help="Leave clusters running after the session, and do not heal the cluster of the first failed test",
    )
    group.addoption(
        "--brokers-report",
        metavar="DIR",
        default="brokers-report",
        help="Directory for the reports and logs of failed tests (default: brokers-report)",
    )
    group.addoption(
        "--brokers-client-config",
        metavar="FILE",
        default="",
        help="client.properties file with TLS and SASL settings for the external cluster",
    )
    group.addoption(
        "--brokers-shared",
        action="store_true",
        default=True,
        help="Other people use the external cluster, which is the default: refuse what would block or change their "
        "topics, and undo only the changes of the marker and of the methods of `brokers`",
    )
    group.addoption(
        "--brokers-dedicated",
        action="store_false",
        dest="brokers_shared",
        default=True,
        help="Nobody else uses the external cluster: a stop may block any topic, settings apply to the whole cluster, "
        "and every topic and group that appears during a test is deleted",
    )
    group.addoption(
        "--zookeeper",
        metavar="HOSTS",
        help="Use this ensemble for the `zookeeper` fixture instead of starting a server",
    )
    group.addoption("--scenario-repeat", type=int, metavar="N", help="Run each scenario N times")
    group.addoption("--scenario-seed", type=int, metavar="N", help="Random seed for scenarios")
    for prefix, what in (("brokers", "tests"), ("scenario", "scenarios")):
        group.addoption(
            f"--{prefix}-bootstrap",
            metavar="HOST:PORT,...",
            help=f"Run {what} on this external Kafka cluster instead of starting one",
        )
        for verb in _COMMANDS:
            group.addoption(
                f"--{prefix}-{verb}",
                default="",
                metavar="CMD",
                help=f"Shell command to {verb} a broker of the external cluster; {{broker}} is replaced by its id",
            )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", _MARKER)


def suite_choices(config: pytest.Config) -> dict[str, bool]:
    """Return the arguments that the suite has chosen for all `brokers` markers and scenarios."""
    chosen = config.getoption("--brokers-like-kafka") or config.getini("brokers_like_kafka")
    return {"like_kafka": chosen} if isinstance(chosen, bool) else {}  # pytest 7 returns [] for a missing value


def external_options(config: pytest.Config, prefix: str) -> ExternalOptions | None:
    """Return the external cluster given by the `--brokers-*` or `--scenario-*` options, or None if there is none."""
    if not (bootstrap := config.getoption(f"--{prefix}-bootstrap")):
        return None
    from brokerdemo.cluster.external.commands import ExternalOptions
    from brokerdemo.common.errors import ClusterError

    commands = {verb: config.getoption(f"--{prefix}-{verb}") for verb in _COMMANDS}
    client_config, shared = config.getoption("--brokers-client-config"), config.getoption("--brokers-shared")
    try:
        return ExternalOptions(bootstrap=bootstrap, client_config=client_config, shared=shared, **commands)
    except ClusterError as error:
        raise pytest.UsageError(str(error)) from None
