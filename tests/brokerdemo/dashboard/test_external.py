"""The page for what brokerdemo has not started: a Kafka cluster in a drill, and a ZooKeeper below its brokers."""

import os
import shlex
import subprocess
import sys

import pytest

from brokerdemo.cli.status import bootstrap
from brokerdemo.testing.harness.zookeeper.fixture import zookeeper_server
from tests.brokerdemo.dashboard.conftest import cut_texts, up_with_dashboard
from tests.brokerdemo.dashboard.pages import serious, texts

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]

DRILL = """
from brokerdemo.scenario import scenario

@scenario(topics={"orders": (2, 3)})
async def drill(cluster):
    await cluster.writable(await cluster.kill(2))
    await cluster.restart(2)
    await cluster.steady()
"""


@pytest.fixture(autouse=True)
def home(page, tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    page.set_viewport_size({"width": 1280, "height": 720})
    page.emulate_media(reduced_motion="reduce")  # no replay plays by itself


def test_the_report_of_an_external_cluster_replays_its_fault_without_znodes(page, tmp_path):
    (tmp_path / "drill.py").write_text(DRILL)
    owner = shlex.join(["env", f"BROKERDEMO_HOME={tmp_path / 'home'}", sys.executable, "-m", "brokerdemo"])
    with up_with_dashboard("-n", "3") as (cluster, _):
        command = [sys.executable, "-m", "brokerdemo", "scenario", "run", "drill.py", "--repeat=1", "--out=out"]
        command += ["--bootstrap", bootstrap(cluster.call("status")["brokers"]), "--dedicated"]
        command += ["--kill", f"{owner} kill {{broker}} --no-wait", "--restart", f"{owner} restart {{broker}}"]
        environment = {**os.environ, "BROKERDEMO_HOME": str(tmp_path / "operator")}
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    page.goto((tmp_path / "out" / "report.html").as_uri())
    assert texts(page, "#title") == ["Broker 2 is killed."]
    assert page.get_by_role("rowheader", name="orders/0").is_visible()
    assert page.locator("#znodes:visible, .node:visible").count() == 0
    assert "/workers" not in page.evaluate("player.captioned.map((step) => step.title).join()")
    page.evaluate("player.seek(player.endS)")
    assert page.locator("#answers").inner_text().startswith("After kill broker 2 (f1): ")
    page.screenshot(path=tmp_path / "external.png")
    assert serious(page, "light") == serious(page, "dark") == []


def test_brokers_on_an_external_zookeeper_have_their_znodes_and_no_server_to_kill(page, tmp_path):
    with zookeeper_server() as server, up_with_dashboard("-n", "3", "--connect", server.hosts) as (_, url):
        page.goto(url)
        page.get_by_text("Every partition is served.").wait_for()
        assert texts(page, ".workers:not(.deleted)") == [f"/workers/{broker}" for broker in (1, 2, 3)]
        assert page.get_by_role("button", name="coordination server").count() == 0
        page.get_by_role("button", name="Kill broker 2").click()
        page.get_by_role("button", name="kill broker 2 (").click()
        page.get_by_text("Broker 2 is killed.", exact=True).wait_for()
        assert "/workers/2" in page.evaluate("player.captioned.map((step) => step.title).join()")
        page.keyboard.press("Escape")
        page.locator("#znodes .gone").first.wait_for()
        page.screenshot(path=tmp_path / "zookeeper.png")
        assert cut_texts(page) == serious(page, "light") == []
