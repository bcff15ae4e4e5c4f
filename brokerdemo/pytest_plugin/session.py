"""What the plugin's hooks and fixtures share in a session: its options, and the keys of pytest's stashes."""

import pytest

from brokerdemo.common.errors import ClusterError
lazy from brokerdemo.cluster.external.commands import ExternalOptions
lazy from brokerdemo.pytest_plugin.explored_run import Run
lazy from brokerdemo.pytest_plugin.lifecycle import Lifecycle
lazy from brokerdemo.testing.harness.zookeeper.fixture import ZooKeeper

IN_USE: pytest.StashKey[Lifecycle] = pytest.StashKey()
"""The cluster of a test, and in the session's stash that of `session_brokers`."""
ZOOKEEPER_IN_USE: pytest.StashKey[ZooKeeper] = pytest.StashKey()
"""The coordination service of a test."""
ACCEPTED = pytest.StashKey[frozenset[str]]()
"""The findings that a test accepts. Only a test that uses a cluster or a coordination service has this key."""
RUN: pytest.StashKey[Run] = pytest.StashKey()
"""The current run of a test under the `explore` marker."""
VARIANT = pytest.StashKey[str]()
"""A suffix for the report directory, which distinguishes the runs of a test under the `explore` marker."""
COMMANDS = ("kill", "stop", "restart", "pause", "resume")
"""The shell commands of an external cluster, each of which has an option."""


def suite_choices(config: pytest.Config) -> dict[str, bool]:
    """Return the arguments that the suite has chosen for all `brokers` markers and scenarios."""
    chosen = config.getoption("--brokers-like-kafka") or config.getini("brokers_like_kafka")
    return {} if chosen is None else {"like_kafka": chosen}


def check_options(config: pytest.Config) -> None:
    """Raise UsageError for an option that cannot be applied."""
    option = config.getoption
    needs = {f"--{prefix}-{verb}": f"--{prefix}-bootstrap" for prefix in ("brokers", "scenario") for verb in COMMANDS}
    if not option("--scenario-bootstrap"):
        needs["--brokers-client-config"] = "--brokers-bootstrap"
    for name, needed in needs.items():
        if option(name) and not option(needed):
            raise pytest.UsageError(f"{name} requires {needed}")
    if (repeat := option("--scenario-repeat")) is not None and repeat < 1:
        raise pytest.UsageError("--scenario-repeat must be at least 1")


def external_options(config: pytest.Config, prefix: str) -> ExternalOptions | None:
    """Return the external cluster given by the `--brokers-*` or `--scenario-*` options, or None if there is none."""
    if not (bootstrap := config.getoption(f"--{prefix}-bootstrap")):
        return None
    commands = {verb: config.getoption(f"--{prefix}-{verb}") for verb in COMMANDS}
    client_config, shared = config.getoption("--brokers-client-config"), config.getoption("--brokers-shared")
    try:
        return ExternalOptions(bootstrap=bootstrap, client_config=client_config, shared=shared, **commands)
    except ClusterError as error:
        raise pytest.UsageError(str(error)) from None
