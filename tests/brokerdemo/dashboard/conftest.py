"""Fixtures that open pages in Chromium."""

import os
import shutil
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
    chromium = shutil.which("chromium")
    if chromium is None:
        pytest.skip("there is no browser: apt install chromium")
    playwright.expect.set_options(timeout=50_000)
    with playwright.sync_playwright() as running:
        found = running.chromium.launch(executable_path=chromium, args=["--no-sandbox"] if os.getuid() == 0 else [])
        yield found
        found.close()


@pytest.fixture
def page(browser: Any) -> Iterator[Any]:
    """Yield a browser page. The test fails if a script raises an error or a request leaves this machine."""
    context = browser.new_context(bypass_csp=True)  # axe needs this; the requests are checked below instead
    page = context.new_page()
    wrong: list[str] = []
    page.on("pageerror", lambda error: wrong.append(str(error)))
    page.on("request", lambda request: None if ours(request.url) else wrong.append(request.url))
    yield page
    context.close()
    assert wrong == []


def ours(url: str) -> bool:
    return urlsplit(url).hostname == "127.0.0.1" or url.startswith(("file:", "data:"))
