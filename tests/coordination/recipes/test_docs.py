"""Runs the examples of recipes and service discovery in the manual, and compares their output with the pages."""

import json
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

import coordination
from coordination import discovery, recipes

DOCS = Path(__file__).parents[3] / "docs"
EXAMPLE = re.compile(r"```python\n(.*?)```(?:\n\n```text\n(.*?)```)?", re.DOTALL)
NAMES = {"coordination": coordination, "trio": trio, "json": json, **vars(recipes), **vars(discovery)}


def examples() -> Iterator[object]:
    for page, heading in (("client.md", "## Recipes"), ("tools.md", "## Service discovery")):
        text = (DOCS / page).read_text()
        for found in EXAMPLE.finditer(text, text.index(heading)):
            line = text.count("\n", 0, found.start()) + 1
            yield pytest.param(found[1], found[2], id=f"{page}:{line}")


@pytest.mark.parametrize(("code", "printed"), list(examples()))
async def test_example(
    hosts: str, path: str, code: str, printed: str | None, capsys: pytest.CaptureFixture[str]
) -> None:
    names = dict(NAMES)
    exec("async def example(zk, other):\n" + textwrap.indent(code, "    "), names)
    async with coordination.connect(hosts) as owner:
        await owner.create(path)
    async with coordination.connect(hosts + path) as zk, coordination.connect(hosts + path) as other:
        with trio.fail_after(20):
            await names["example"](zk, other)  # type: ignore[operator]
    assert capsys.readouterr().out == (printed or "")
