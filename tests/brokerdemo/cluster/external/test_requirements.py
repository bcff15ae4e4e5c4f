"""What a scenario declares refuses it before its first fault."""

from pathlib import Path

import pytest

from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.cluster.external.requirements import why_impossible
from brokerdemo.scenario.declare import scenario
from brokerdemo.scenario.discovery import load_file

SCENARIOS = {path.stem: path for path in (Path(__file__).parents[4] / "scenarios").glob("*.py")}
KILL_AND_RESTART = ExternalOptions(bootstrap="a:1", kill="k {broker}", restart="r {broker}")


def test_the_shipped_scenarios_declare_what_they_need():
    errors = {}
    for name, path in SCENARIOS.items():
        (declared,) = load_file(path)
        assert declared.needs or name == "kill_consumer", name  # that one stops no broker
        errors[name] = why_impossible(declared.needs, KILL_AND_RESTART)
    assert sorted(name for name, error in errors.items() if error is None) == [
        "bounce_before_expiry",
        "fast_double_failover",
        "kill_consumer",
        "kill_group_coordinator",
        "kill_leader_under_load",
        "kill_master",
        "kill_master_and_worker",
        "kill_two_brokers",
        "kill_worker",
        "restart_under_readers",
        "rolling_restart",
        "soak",
    ]
    assert "a command to pause" in str(errors["pause_master"])


def test_an_unknown_need_is_rejected():
    with pytest.raises(ValueError, match="needs='kil': choose from kill, "):
        scenario(needs="kil")
