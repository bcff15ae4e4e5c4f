"""The live page and the saved file work in Firefox too.

Playwright needs commands that Debian's Firefox lacks, so this test speaks WebDriver BiDi itself.
"""

import json
import re
import shutil
import subprocess
from itertools import count

import pytest

from tests.brokerdemo.cli.conftest import cli, home  # noqa: F401 (fixtures)
from tests.brokerdemo.dashboard.conftest import CUT, up_with_dashboard

UNTIL = """new Promise((resolve) => {
  const timer = setInterval(() => (%s) && (clearInterval(timer), resolve()), 50);
})"""


class Tab:
    """The only tab of a Firefox. `errors` has the uncaught errors of its scripts."""

    def __init__(self, socket):
        self._socket, self._ids, self.errors = socket, count(), []
        self._send("session.new", capabilities={})
        self._send("session.subscribe", events=["log.entryAdded"])
        self._context = self._send("browsingContext.create", type="tab")["context"]
        self._send("browsingContext.setViewport", context=self._context, viewport={"width": 1280, "height": 800})

    def _send(self, method, **params):
        number = next(self._ids)
        self._socket.send(json.dumps({"id": number, "method": method, "params": params}))
        while (message := json.loads(self._socket.recv(timeout=90))).get("id") != number:
            if message["params"]["level"] == "error":
                self.errors.append(message["params"]["text"])
        assert message["type"] == "success", message
        return message["result"]

    def goto(self, url):
        self._send("browsingContext.navigate", context=self._context, url=url, wait="complete")

    def evaluate(self, expression):
        script = f"(async () => JSON.stringify((await ({expression})) ?? null))()"
        reply = self._send("script.evaluate", expression=script, target={"context": self._context}, awaitPromise=True)
        assert reply["type"] == "success", reply
        return json.loads(reply["result"]["value"])

    def wait_for(self, condition):
        self.evaluate(UNTIL % condition)

    def press(self, selector):
        found = f"document.querySelector({selector!r})"
        self.wait_for(f"{found}?.checkVisibility()")
        self.evaluate(f"{found}.click()")


@pytest.fixture
def tab(tmp_path):
    connect = pytest.importorskip("websockets.sync.client", reason="websockets is not installed").connect
    if not (firefox := shutil.which("firefox-esr") or shutil.which("firefox")):
        pytest.skip("this test needs Firefox: apt install firefox-esr")
    (profile := tmp_path / "profile").mkdir()
    (profile / "user.js").write_text('user_pref("network.dns.disabled", true);')  # it must contact no other host
    command = [firefox, "--headless", "--profile", profile, "--remote-debugging-port", "0"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as process:
        try:
            address = next(found[0] for line in process.stderr if (found := re.search(r"ws://\S+", line)))
            with connect(f"{address}/session", proxy=None, max_size=None) as socket:
                yield Tab(socket)
        finally:
            process.terminate()


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_kill_is_replayed_in_the_live_page_and_in_the_saved_file(tab, cli, tmp_path):  # noqa: F811
    def last_captions():
        tab.wait_for("player.open")
        tab.evaluate("player.stop(), player.seek(player.endS)")
        for _view in ("page", "projector"):
            assert tab.evaluate(f"({CUT})()") == []
            tab.press("#projector")
        return tab.evaluate("player.captioned.map((step) => step.title)")

    with up_with_dashboard("-n", "3") as (_client, url):
        tab.goto(url)
        tab.press(".traffic .main")
        tab.wait_for("hasWriters(present.values)")
        tab.press("[aria-label='Kill broker 1']")
        tab.wait_for("lastReplay() && incidentOf('f1').captioned.length === 3")
        tab.press("#watch")
        captions = last_captions()
        assert cli(f"timeline --html {tmp_path / 'saved.html'}").code == 0
    tab.goto((tmp_path / "saved.html").as_uri())
    assert captions[0] == "Broker 1 is killed."
    assert "Your topics lost no acknowledged record." in set(captions) & set(last_captions())
    assert tab.errors == []
