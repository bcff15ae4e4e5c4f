"""Chromium for the tests of pages."""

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
    """A page that fails its test for an error of a script, or a request that leaves this machine."""
    context = browser.new_context(bypass_csp=True)  # for axe; the policy is tested by what the page asks for
    page = context.new_page()
    wrong: list[str] = []
    page.on("pageerror", lambda error: wrong.append(str(error)))
    page.on("request", lambda request: None if ours(request.url) else wrong.append(request.url))
    yield page
    context.close()
    assert wrong == []


def ours(url: str) -> bool:
    return urlsplit(url).hostname == "127.0.0.1" or url.startswith(("file:", "data:"))
