"""Fixtures that open pages in Chromium, and helpers that serve and inspect the dashboard."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit

import pytest

from brokerdemo.cluster.control_socket.client import ControlClient

PATIENCE_MS = 50_000


@pytest.fixture(scope="module")
def browser(starts_processes: None) -> Iterator[Any]:
    playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
    chromium = shutil.which("chromium")
    if chromium is None:
        pytest.skip("the dashboard needs a browser: apt install chromium")
    playwright.expect.set_options(timeout=PATIENCE_MS)
    options = ["--no-sandbox"] if os.getuid() == 0 else []
    with playwright.sync_playwright() as running:
        with running.chromium.launch(executable_path=chromium, args=options) as default:
            options.append(option_without_unused_renderers(default))
        with running.chromium.launch(executable_path=chromium, args=options) as launched:
            yield launched


def option_without_unused_renderers(default: Any) -> str:
    """Return a Chromium option that disables the renderer processes that no test uses.

    For each window, even a headless one, Chromium renders two popups of the address bar and starts a spare renderer.
    That takes more CPU time than most tests do. Chromium reads only the last `--disable-features`, so the option also
    lists the features that Playwright has disabled in the browser `default`.
    """
    command_line = default.new_browser_cdp_session().send("SystemInfo.getInfo")["commandLine"]
    *_, option = (word for word in command_line.split() if word.startswith("--disable-features="))
    return f"{option},WebUIOmniboxPopup,WebUIOmniboxAimPopup,SpareRendererForSitePerProcess"


@pytest.fixture
def page(browser: Any) -> Iterator[Any]:
    """Yield a browser page. The test fails if a script raises an error or a request leaves this machine."""
    context = browser.new_context(bypass_csp=True)  # axe needs this; the requests are checked below instead
    context.set_default_timeout(PATIENCE_MS)
    page = context.new_page()
    wrong: list[str] = []
    page.on("pageerror", lambda error: wrong.append(str(error)))
    page.on("request", lambda request: None if ours(request.url) else wrong.append(request.url))
    yield page
    context.close()
    assert wrong == []


def ours(url: str) -> bool:
    return urlsplit(url).hostname in ("127.0.0.1", "127.0.0.2") or url.startswith(("file:", "data:"))


@contextmanager
def up_with_dashboard(*options: str) -> Iterator[tuple[ControlClient, str]]:
    """Run `brokerdemo up --dashboard`, whose defaults differ from `UpOptions`. Yield a client and the page's link."""
    command, environment = [sys.executable, "-m", "brokerdemo"], {**os.environ, "BROWSER": "true"}
    up = ["up", "-d", "--dashboard", "--base-port", "auto", "--wait", "90s", "--json", *options]
    try:
        url = json.loads(subprocess.check_output([*command, *up], env=environment).splitlines()[-1])["dashboard"]
        yield ControlClient.find(timeout_s=50), url
    finally:
        subprocess.run([*command, "down", "--force"], capture_output=True)


class Dashboard:
    """A running `brokerdemo dashboard` process, and a control client for its cluster."""

    def __init__(self, *options: str) -> None:
        self._options = options
        self.cluster = ControlClient.find(timeout_s=50)
        self.start()

    def start(self) -> None:
        command = [sys.executable, "-m", "brokerdemo", "dashboard", "--no-open", "--json", *self._options]
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        assert self._process.stdout is not None
        self.url: str = json.loads(self._process.stdout.readline())["url"]

    def wait(self, timeout_s: float) -> int:
        """Wait for the process to exit, and return its exit code. Raise `subprocess.TimeoutExpired` if it does not."""
        return self._process.wait(timeout_s)

    def stop(self) -> None:
        assert self._process.stdout is not None
        self._process.terminate()
        self._process.wait()
        self._process.stdout.close()


CUT = """() => [...document.querySelectorAll("body *")].filter((node) => {
  const hasText = [...node.childNodes].some((child) => child.nodeType === Node.TEXT_NODE && child.data.trim());
  if (!hasText || !node.checkVisibility() || node.closest(".hidden")) return false;
  const range = document.createRange();
  range.selectNodeContents(node);
  const text = range.getBoundingClientRect();
  const frames = [new DOMRect(0, 0, innerWidth, innerHeight)];
  for (let outer = node; outer !== document.body; outer = outer.parentElement)
    if (getComputedStyle(outer).overflow !== "visible" || outer.matches("section[aria-labelledby]"))
      frames.push(outer.getBoundingClientRect());
  const isInside = (f) =>
    text.left > f.left - 2 && text.right < f.right + 2 && text.top > f.top - 2 && text.bottom < f.bottom + 2;
  const isScrolledOut = node.closest(".rows") && frames.some((f) => text.top >= f.bottom - 2);
  return !frames.every(isInside) && !isScrolledOut;
}).map((node) => node.textContent)"""


def cut_texts(page: Any) -> list[str]:
    """Return the texts that the edge of the window or of a panel cuts. A list that scrolls may hide whole rows."""
    return page.evaluate(CUT)
