"""The page shows the znodes under /config as they are, whoever has changed them."""

import json

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.dashboard.page_state import named
from brokerdemo.dashboard.recording import Recording
from tests.brokerdemo.cli.conftest import cli, home  # noqa: F401 (fixtures)
from tests.brokerdemo.cli.lecture import no_cluster_is_left as no_cluster_is_left
from tests.brokerdemo.observe.recorded import Log


def shown(recording):
    return {path: text for path, text in named(recording.values, "znode").items() if path.startswith("/config")}


def test_a_read_replaces_what_was_set_in_an_open_page_and_after_a_reload():
    log, recording = Log(), Recording()
    for znode in "/config/cluster", "/config/topics/t":
        log.add(0, "config_written", znode=znode, settings={"retention.ms": "5"})
    log.add(10, "znodes_read", configs={"/config/cluster": {"log.level": "debug"}, "/config/topics/t": {}})
    for event in log.events:
        recording.apply(event)
    assert shown(recording) == shown(Recording(log.events)) == {"/config/cluster": "log.level=debug"}


@pytest.mark.processes
def test_every_way_to_change_a_setting_reaches_the_page(cli):  # noqa: F811
    assert cli("up -d -n 3 --base-port auto --load 0").code == 0
    client = ControlClient.find(timeout_s=50)

    def after(command, path, settings):
        """Run a command, wait until the supervisor has seen its change, and return what a new page shows."""
        since = state_dir.recorded_events(state_dir.select())[-1]["seq"]
        assert cli(command).code == 0
        client.call("await", event={"event": "znodes_read", "configs": {path: settings}}, since=since, within_ms=30_000)
        return shown(Recording(state_dir.recorded_events(state_dir.select())))

    for command in "topics create x", "config set topic:x retention.ms=100000", "config set cluster log.level=debug":
        assert cli(command).code == 0
    assert after("topics delete x -y", "/config/topics/x", {}) == {"/config/cluster": "log.level=debug"}
    value = json.dumps(
        {"version": 1, "config": {"reassign.delay.ms": "9000", "my.password": "abc"}}, separators=(",", ":")
    )
    stored = {"reassign.delay.ms": "9000", "my.password": "***"}
    assert after(f"zk set /config/cluster {value}", "/config/cluster", stored) == {
        "/config/cluster": "reassign.delay.ms=9000, my.password=***"
    }
    assert after("reset -y", "/config/cluster", {}) == {}
