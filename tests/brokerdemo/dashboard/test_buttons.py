"""The request on the control socket for each command of the page. test_page.py checks which button gives which."""

import json
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
from starlette.requests import Request

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.dashboard.feed import Feed
from brokerdemo.dashboard.live_view import LiveView
from brokerdemo.dashboard.server import COMMANDS, _Routes
from tests.brokerdemo.observe.recorded import Log

FAULTS = {
    "kill": ("kill", {"wait": False}),
    "lose-disk": ("kill", {"wait": False, "damage": "lose-disk"}),
    "power-cut": ("kill", {"wait": False, "damage": "power-cut"}),
    "pause": ("pause", {"wait": False}),
    "resume": ("resume", {"wait": False}),
    "restart": ("restart", {}),
    "cut": ("inject", {"kind": "cut", "parameters": {}}),
    "slow": ("inject", {"kind": "slow", "parameters": {"delay_ms": 200}}),
    "disk slow": ("inject", {"kind": "disk slow", "parameters": {"delay_ms": 200}}),
    "disk full": ("inject", {"kind": "disk full", "parameters": {}}),
    "disk failing": ("inject", {"kind": "disk failing", "parameters": {}}),
}


def post(**command):
    """Return the status code and the control requests for a command. Brokers 1 and 2 each have a slow link."""
    log, calls = Log(), []
    log.inject(0, "slow", 1, 2, peers=[3], delay_ms=5)

    async def call(verb, **arguments):
        calls.append((verb, arguments) if isinstance(verb, str) else (verb.verb, verb.arguments))

    feed = SimpleNamespace(client=SimpleNamespace(call=call), view=LiveView(log.events))
    return respond(feed, **command).status_code, calls


def respond(feed, **command):
    async def receive():
        return {"type": "http.request", "body": json.dumps(command).encode()}

    headers = [(b"host", b"127.0.0.1"), (b"x-brokerdemo-token", b"token")]
    request = Request({"type": "http", "path": "/commands", "server": ("127.0.0.1", 80), "headers": headers}, receive)
    return trio.run(_Routes(feed, "token").command, request)


@pytest.mark.parametrize("verb", sorted({*COMMANDS, *FAULTS}))
def test_a_fault_has_its_arguments(verb):
    name, arguments = FAULTS[verb]
    assert post(verb=verb, target=12) == (200, [(name, {"targets": "12", **arguments})])


def test_heal_ends_only_the_faults_of_its_broker():
    assert post(verb="heal", target=2) == (200, [("heal", {"faults": ["f2"]})])


@pytest.mark.parametrize(("action", "target"), [("start", "0"), ("add", ""), ("kill", "demo-consumer-2")])
def test_traffic_has_its_action_and_its_target(action, target):
    assert post(verb=f"traffic {action}", target=target) == (200, [("traffic", {"action": action, "target": target})])


def test_a_command_that_arrives_late_does_nothing():
    assert post(verb="kill", target=1, by_ms=1) == (409, [])


def test_a_command_for_a_stopped_cluster_does_not_name_its_socket(tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))
    response = respond(Feed("default"), verb="kill", target=1)
    assert json.loads(response.body)["error"] == {"what": "the cluster is not running", "do": "brokerdemo up"}


@pytest.mark.parametrize(
    ("code", "restarted", "status_code"),
    [(Code.TIMED_OUT, [{"broker": 1}], 200), (Code.TIMED_OUT, [], 409), (Code.ENVIRONMENT, [{"broker": 1}], 409)],
    ids=["it runs, but cannot get in sync", "it was not started", "it has exited again"],
)
def test_a_restart_has_failed_only_if_its_broker_does_not_run(code, restarted, status_code):
    feed = AsyncMock()
    feed.client.call.side_effect = ClusterError(
        code, "broker 1 is not in sync", "", "", result={"restarted": restarted}
    )
    assert respond(feed, verb="restart", target=1).status_code == status_code
