"""Tests of the live dashboard in a real browser. They share one cluster, one dashboard and one Chromium."""

import http.client
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster
from tests.brokerdemo.dashboard.conftest import CUT, Dashboard
from tests.brokerdemo.dashboard.pages import serious

pytestmark = pytest.mark.processes

SHARED_HOST = "" if sys.platform == "darwin" else "127.0.0.2"  # macOS has only one loopback address


@pytest.fixture(scope="module")
def dashboard(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dashboard]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BROKERDEMO_HOME", str(tmp_path_factory.mktemp("home")))
        topics = (TopicSpec(name="demo", partitions=3),)
        with fresh_cluster(UpOptions(brokers=3, base_port=0, topics=topics, load_per_s=50)):
            started = Dashboard("--share", SHARED_HOST)
            yield started
            started.stop()


# --- without a browser

COMMAND = json.dumps({"verb": "kill", "target": "1"})


@pytest.mark.parametrize(
    ("method", "path", "headers", "status"),
    [
        ("GET", "/", {"Host": "evil.example"}, 400),  # DNS rebinding
        ("GET", "/events", {"Host": "evil.example"}, 400),
        ("GET", "/commands", {}, 404),
        ("GET", "/server.py", {}, 404),
        ("POST", "/commands", {}, 403),
        ("POST", "/commands", {"X-Brokerdemo-Token": "0" * 32}, 403),
        ("POST", "/commands", {"X-Brokerdemo-Token": "right", "Origin": "http://evil.example"}, 403),
        ("POST", "/commands", {"X-Brokerdemo-Token": "right", "Sec-Fetch-Site": "cross-site"}, 403),
    ],
)
def test_only_the_user_can_give_commands(
    method: str, path: str, headers: dict[str, str], status: int, dashboard: Dashboard
) -> None:
    link = urlsplit(dashboard.url)
    if headers.get("X-Brokerdemo-Token") == "right":
        headers = {**headers, "X-Brokerdemo-Token": link.fragment.removeprefix("t=")}
    connection = http.client.HTTPConnection(link.netloc, timeout=50)
    connection.request(method, path, COMMAND if method == "POST" else None, headers)
    response = connection.getresponse()
    assert response.status == status
    assert response.getheader("Access-Control-Allow-Origin") is None
    connection.close()
    assert [broker["state"] for broker in dashboard.cluster.call("status")["brokers"]] == ["live"] * 3


def test_the_browser_is_started_with_a_link_that_gives_control_once(dashboard: Dashboard, page: Any, tmp_path: Path):
    (browser := tmp_path / "browser").write_text(f'#!/bin/sh\nprintf %s "$1" > {tmp_path}/link\n')
    browser.chmod(0o700)
    environment = {**os.environ, "BROWSER": str(browser), "DISPLAY": ":0"}
    subprocess.run([sys.executable, "-m", "brokerdemo", "dashboard"], env=environment, check=True, capture_output=True)
    link, token = (tmp_path / "link").read_text(), urlsplit(dashboard.url).fragment.removeprefix("t=")
    assert token not in link
    page.goto(link, wait_until="commit")
    page.wait_for_function("() => typeof live !== 'undefined' && live.token")  # the page loads a second time
    assert page.evaluate("live.token") == token
    page.get_by_role("button", name="Kill broker 2").wait_for()
    with closing(http.client.HTTPConnection(urlsplit(link).netloc, timeout=50)) as connection:
        connection.request("POST", "/token", headers={"X-Brokerdemo-Ticket": link.partition("#once=")[2]})
        assert connection.getresponse().status == 403


@pytest.mark.parametrize("body", ["[]", '{"verb": ["kill"], "target": 1}', '{"verb": "kill", "target": {}}'])
def test_a_malformed_command_is_rejected(body: str, dashboard: Dashboard) -> None:
    link = urlsplit(dashboard.url)
    connection = http.client.HTTPConnection(link.netloc, timeout=50)
    connection.request("POST", "/commands", body, {"X-Brokerdemo-Token": link.fragment.removeprefix("t=")})
    assert connection.getresponse().status == 400
    connection.close()


@pytest.mark.skipif(not SHARED_HOST, reason="there is no second loopback address")
@pytest.mark.parametrize("command", [{"verb": "heal", "target": "1"}, {"verb": "traffic start", "target": "all"}])
@pytest.mark.parametrize("host", [SHARED_HOST, "127.0.0.1"])
def test_the_shared_view_shows_the_page_but_rejects_commands_with_the_token(
    host: str, command: dict[str, str], dashboard: Dashboard
) -> None:
    link = urlsplit(dashboard.url)
    headers = {"Host": f"{host}:{link.port}", "X-Brokerdemo-Token": link.fragment.removeprefix("t=")}
    with closing(http.client.HTTPConnection(SHARED_HOST, link.port, timeout=50)) as connection:
        connection.request("GET", "/", headers=headers)
        shown = connection.getresponse()
        assert shown.status == 200
        assert b"<html" in shown.read()
        connection.request("POST", "/commands", json.dumps(command), headers)
        rejected = connection.getresponse()
        assert rejected.status == 403
        assert b"for watching only" in rejected.read()


@pytest.mark.long
def test_until_down_ends_the_dashboard_with_its_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))
    with ExitStack() as stack:
        with fresh_cluster(UpOptions(brokers=1, base_port=0, topics=(), load_per_s=0)):
            started = Dashboard("--until-down", "--port", "0")
            stack.callback(started.stop)
            connection = stack.enter_context(
                closing(http.client.HTTPConnection(urlsplit(started.url).netloc, timeout=50))
            )
            connection.request("GET", "/events")
            messages = stack.enter_context(connection.getresponse())
            assert any(b'"state":"live"' in message for message in messages)
        assert started.wait(timeout_s=30) == 0


# --- in the browser


@pytest.mark.long
@pytest.mark.skipif(not SHARED_HOST, reason="there is no second loopback address")
def test_the_shared_view_is_live_and_has_no_button_for_a_command(page: Any, dashboard: Dashboard) -> None:
    page.goto(f"http://{SHARED_HOST}:{urlsplit(dashboard.url).port}/")
    page.get_by_role("rowheader", name="demo/0").wait_for()
    assert page.get_by_text("Read-only").is_visible()
    assert page.get_by_role("button", name=re.compile("Kill|Pause|traffic")).count() == 0
    (fault,) = dashboard.cluster.call(verbs.fault("slow", targets=1, peers=2, delay_ms=5))["faults"]
    page.locator(".link.slow").wait_for()
    dashboard.cluster.call("heal")
    page.get_by_role("button", name="slow broker 1").click()
    page.locator("#faults [aria-current]", has_text=fault["fault"]).wait_for()
    assert serious(page, "light") == []


@pytest.mark.long
def test_each_button_gives_its_command(page: Any, dashboard: Dashboard) -> None:
    page.route("**/commands", lambda route: route.fulfill(json={}))
    page.goto(dashboard.url)

    def command_of(*buttons: str) -> tuple[str, int | str]:
        with page.expect_request("**/commands") as sent:
            for name in buttons:
                page.get_by_role("button", name=name).click()
        return sent.value.post_data_json["verb"], sent.value.post_data_json["target"]

    assert command_of("Pause broker 3") == ("pause", 3)
    assert command_of("More for broker 1", "Power cut") == ("power-cut", 1)
    assert command_of("Kill coordination server") == ("kill", "coordination")
    for acks in ("0", "1", "all"):
        page.get_by_role("combobox", name="acks").select_option(acks)
        assert command_of("Start traffic") == ("traffic start", acks)
    assert page.locator("button:focus").count() == 0  # the space bar does not repeat a click
    remote = "present.values.remote = [3]; redraw(); controls.row.lastChild.innerHTML"
    assert page.evaluate(remote) == "on another host"

    assert page.get_by_text("Read-only").is_hidden()
    page.evaluate("sessionStorage.clear()")
    page.reload()
    page.get_by_role("rowheader", name="demo/0").wait_for()
    kills = page.get_by_role("button", name=re.compile("Kill"))  # the replay of a fault is named in lower case
    assert page.get_by_text("Read-only").is_visible()
    assert kills.count() == 0


@pytest.mark.long
def test_a_command_without_a_free_connection_fails_visibly_and_never_happens(page: Any, dashboard: Dashboard) -> None:
    windows, sent = [page, *(page.context.new_page() for _ in range(5))], []
    page.route("**/commands", lambda route: (sent.append(route.request.post_data_json["verb"]), route.fulfill(json={})))
    for window in windows:
        window.goto(dashboard.url)
        window.get_by_role("button", name="Kill broker 3").wait_for()
    page.get_by_role("button", name="Kill broker 3").click()
    page.get_by_text("Nothing was done").wait_for()
    windows[1].evaluate("""Object.defineProperty(document, "hidden", { value: true });
        document.dispatchEvent(new Event("visibilitychange"))""")
    with page.expect_response("**/commands"):
        page.get_by_role("button", name="Pause broker 3").click()
    assert sent == ["pause"]


@pytest.fixture
def _restart_broker_2(dashboard: Dashboard) -> Iterator[None]:
    """Restart broker 2 after the test, because the other tests of the shared cluster expect three live brokers."""
    yield
    dashboard.cluster.call("restart", targets="2")


@pytest.mark.long
@pytest.mark.usefixtures("_restart_broker_2")
def test_kill_a_broker_and_see_it_in_slow_motion(page: Any, dashboard: Dashboard, tmp_path: Path) -> None:
    from playwright.sync_api import expect

    page.goto(dashboard.url)
    expect(page.locator("#title")).to_have_text("Every partition is served.")
    assert "#t=" not in page.url  # the token does not stay in the address bar
    assert serious(page, "light") == []
    page.get_by_role("button", name="More for broker 2").press("Enter")
    expect(page.get_by_role("heading", name="Broker 2")).to_be_focused()  # a repeated key press is harmless
    page.keyboard.press("Escape")
    page.emulate_media(reduced_motion="no-preference")
    page.get_by_role("button", name="Kill broker 2").click()

    expect(page.locator("#connection")).to_have_text("slow motion")  # the replay begins by itself
    page.evaluate("player.stop(); player.seek(0)")  # it may have passed its first caption
    expect(page.locator("#title")).to_have_text("Broker 2 is killed.")
    expect(page.get_by_role("button", name="Restart broker 2")).to_be_in_viewport()
    told = []
    page.get_by_role("slider").focus()  # as after a click on the time line
    for _ in range(4):
        page.keyboard.press("ArrowRight")
        told.append(page.locator("#title").inner_text())
    assert told[0] == "Broker 2 exits."
    assert told[1] in ("/workers/2 is deleted.", "/master, /workers/2 are deleted.")
    assert page.locator("#znodes .gone").count() >= 1
    assert serious(page, "dark") == []

    # The same replay opens from disk.
    with page.expect_download() as download:
        page.get_by_role("link", name="Save").click()
    report = tmp_path / "report.html"
    download.value.save_as(report)
    page.emulate_media(reduced_motion="reduce")  # it then stays at its first caption
    page.goto(report.as_uri())
    expect(page.locator("#title")).to_have_text("Broker 2 is killed.")
    expect(page.get_by_role("rowheader", name="demo/0")).to_be_visible()


@pytest.mark.long
def test_the_page_survives_a_reload_and_a_restart_of_the_server(page: Any, dashboard: Dashboard) -> None:
    from playwright.sync_api import expect

    page.emulate_media(reduced_motion="reduce")  # no replay begins by itself
    page.goto(dashboard.url)
    page.get_by_role("button", name="Pause broker 1").click()
    expect(page.locator("th.paused")).to_be_visible()
    page.reload()  # in the middle of the failover
    expect(page.locator("#title")).to_have_text("Every partition has a leader.")
    expect(page.locator("#detail")).to_contain_text("Broker 1 is paused")
    expect(page.locator("#znodes .gone")).to_have_count(1)
    page.get_by_role("button", name="pause broker 1").click()  # in the list of faults, once its records are checked
    expect(page.locator("th.paused .timer")).to_have_text("session ends in ≤ 1.5 s")
    page.keyboard.press("Escape")

    dashboard.stop()
    expect(page.locator("#title")).to_have_text("The dashboard does not answer.")
    dashboard.cluster.call("resume", targets="1")
    dashboard.start()
    expect(page.locator("#title")).to_have_text("Every partition is served.")

    # The state that the page computed from events must match the znodes.
    shown = page.evaluate("present.values")
    status = dashboard.cluster.call("status")
    assert shown["controller"] == {"broker": status["controller"]["id"], "epoch": status["controller"]["epoch"]}
    for row in status["topics"][0]["partitions"]:
        partition = shown[f"partition demo/{row['partition']}"]
        assert partition["leader"] == row["leader"]
        assert partition["epoch"] == row["leader_epoch"]
        assert partition["replicas"] == sorted(row["replicas"])


@pytest.mark.long
def test_a_long_list_of_problems_scrolls_and_leaves_the_panels_in_the_window(page: Any, dashboard: Dashboard) -> None:
    page.set_viewport_size({"width": 1280, "height": 720})
    page.goto(dashboard.url)
    page.get_by_text("No client writes or reads.").wait_for()
    problems = [f"clients cannot write to demo/{number} until the network is healed" for number in range(40)]
    draw = f"""(more) => {{
      drawHeadline({{ title: "A title that is far too long for one line. ".repeat(4), detail: "And 40 more.", more }});
      return [({CUT})(), at("more").textContent];
    }}"""  # in one call, so that the next status cannot replace the headline
    assert page.evaluate(draw, problems) == [[], "; ".join(problems)]
