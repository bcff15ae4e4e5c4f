"""Only a fact refuses a scenario or a test before its first fault."""

from contextlib import suppress
from pathlib import Path

import pytest

from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.cluster.external.requirements import awaits_replica_moves, certain_needs, why_impossible
from brokerdemo.scenario.declare import load_file, scenario

SCENARIOS = {path.stem: path for path in (Path(__file__).parents[4] / "scenarios").glob("*.py")}
KILL_AND_RESTART = ExternalOptions(bootstrap="a:1", kill="k {broker}", restart="r {broker}")


def function_of(tmp_path, body):
    path = tmp_path / "drill.py"
    lines = "".join(f"    {line}\n" for line in body.splitlines())
    path.write_text(f"from brokerdemo.scenario import scenario\n@scenario()\nasync def drill(kafka):\n{lines}")
    return load_file(path)[0].story


@pytest.mark.parametrize(
    ("body", "needs"),
    [
        ("await kafka.writable(await kafka.kill('controller'))", ["controller", "kill"]),
        ("await kafka.kill(1, signal='TERM')", ["terminate"]),
        ("await kafka.kill(1, lose_disk=True)", ["disk", "kill"]),
        ("await kafka.restart('coordination')", ["coordination", "restart"]),
        ("async with kafka.paused(1):\n    await kafka.event('broker_fenced')", ["pause", "event broker_fenced"]),
        ("for _ in range(2):\n    pass\nasync with kafka.cut(1):\n    pass", ["network"]),
        # None of these is certain.
        ("await kafka.kill(1, lose_disk=False, signal=chosen)", []),
        ("print('coordination', dict(clean=True))", []),
        ("await cluster.cut(1)", []),
        ("kafka = other\nawait kafka.cut(1)", []),
        ("if not kafka.external:\n    await kafka.disk(1, 'full')", []),
        ("if kafka.external:\n    return\nawait kafka.disk(1, 'full')", []),
        ("kafka.external or await kafka.add_broker()", []),
        ("with suppress(Exception):\n    await kafka.add_broker()", []),
        ("async def unused():\n    await kafka.add_broker()", []),
    ],
)
def test_certain_needs(tmp_path, body, needs):
    assert list(certain_needs(function_of(tmp_path, body))) == needs


@pytest.mark.parametrize(
    ("body", "is_refused"),
    [
        ("await kafka.replicated(await kafka.kill(1))\nawait kafka.heal()", True),
        ("await kafka.steady()\nawait kafka.kill(1)", False),
        ("fault = await kafka.kill(1)\nawait kafka.restart(1)\nawait kafka.replicated(fault)", False),
        ("fault = await kafka.kill(1)\nawait bring_back(kafka, fault)\nawait kafka.replicated(fault)", False),
        ("fault = await kafka.kill(1)\nsubprocess.run('docker start')\nawait kafka.replicated(fault)", False),
        ("restart_later()\nawait kafka.replicated(await kafka.kill(1))", False),
    ],
)
def test_a_wait_for_replicas_is_refused_only_if_nothing_can_have_restarted_the_broker(tmp_path, body, is_refused):
    assert awaits_replica_moves(function_of(tmp_path, body)) == is_refused


def test_a_test_names_its_cluster_brokers():
    def test(self, brokers):
        brokers.aio.terminate(1)

    def tolerant(brokers):
        with suppress(Exception):
            brokers.cut(1)

    assert "a command to stop" in str(why_impossible(test, KILL_AND_RESTART, cluster="brokers"))
    assert why_impossible(tolerant, KILL_AND_RESTART, cluster="brokers") is None
    assert why_impossible(None, KILL_AND_RESTART, cluster="brokers") is None


def test_the_shipped_scenarios_declare_what_they_need():
    errors = {}
    for name, path in SCENARIOS.items():
        (declared,) = load_file(path)
        assert declared.needs, name
        errors[name] = why_impossible(None, KILL_AND_RESTART, declared.needs)
        assert bool(errors[name]) == bool(why_impossible(declared.story, KILL_AND_RESTART, declared.needs)), name
    assert sorted(name for name, error in errors.items() if error is None) == [
        "bounce_before_expiry",
        "fast_double_failover",
        "kill_leader_under_load",
        "kill_master",
        "kill_master_and_worker",
        "kill_two_brokers",
        "kill_worker",
        "rolling_restart",
        "soak",
    ]
    assert "a command to pause" in str(errors["pause_master"])


def test_an_unknown_need_is_rejected():
    with pytest.raises(ValueError, match="needs='kil': choose from kill, "):
        scenario(needs="kil")
