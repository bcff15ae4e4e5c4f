"""The ways in which a test can name the fixture `shop`, and in which it can use that word for something else."""

import runpy
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from brokerdemo.pytest_plugin.fixture_names import requested_names


class Case(NamedTuple):
    service: str
    codec: str


PARAMETERS = {
    "word": "shop",
    "other": "codec",
    "case": Case("shop", "codec"),
    "record": SimpleNamespace(service="shop", codec="codec"),
    "table": [("shop", "codec")],
    "request": {"param": None},
}
REQUESTS = [
    "GET(argname='shop')",
    "GET(word.strip())",
    "GET(f'{word}')",
    "GET(case.service)",
    "GET(case[-2])",
    "GET(record.service)",
    "GET(of_a_fixture)",
    "GET(getattr(request, 'param', 'shop'))",
    "GET(request.config.getoption('--service') or 'shop')",
    "GET({'codec': 'shop'}[other])",
    "GET({'a': 'shop'}.get('a'))",
    "GET(name := 'shop')",
    "name: str = 'shop'; alias = name; GET(alias)",
    "name, _ = case; GET(name)",
    "*_, name = 'a', 'b', 'shop'; GET(name)",
    "other = other and 'shop'; GET(other)",
    "self.name = 'shop'; GET(self.name)",
    "names = []; names.append('shop'); GET(names.pop())",
    "for name, _ in [('shop', 'codec')]: GET(name)",
    "for name, _ in table: GET(name)",
    "for name in {'shop': 1}: GET(name)",
    "for name in {'shop': 1, unknown: 2}: GET(name)",
    "for _, name in {'a': 'shop'}.items(): GET(name)",
    "for _, name in enumerate(['shop'] + ['codec']): GET(name)",
    "GET(next(iter(['shop'] + ['codec'])))",
    "[GET(name) for name in {'shop', 'codec'}]",
    "get = GET; get('shop')",
    "list(map(GET, ['shop']))",
    "(lambda name: GET(name))('shop')",
]
NO_REQUESTS = [
    "print('shop')",
    "GET('codec'); print('shop')",
    "GET(other)",
    "GET(GLOBAL); print('shop')",
    "GET(case.codec)",
    "GET(record.codec)",
    "GET(f'{word}_settings')",
    "GET(word + '_settings')",
    "GET('a' if word == 'shop' else 'b')",
    "GET({'shop': 'codec'}[word])",
    "GET(getattr(case, 'codec', 'shop'))",
    "for _, name in [('shop', 'codec')]: GET(name)",
    "for _, name in table: GET(name)",
]


def source_of(body):
    return f"def test(self, of_a_fixture, {', '.join(PARAMETERS)}):\n {body.replace('GET', 'request.getfixturevalue')}"


@pytest.mark.parametrize("body", REQUESTS + NO_REQUESTS)
def test_only_strings_that_reach_the_call_are_names(body, tmp_path):
    (file := tmp_path / "suite.py").write_text(source_of(body))
    assert ("shop" in requested_names(runpy.run_path(str(file))["test"], PARAMETERS)) == (body in REQUESTS)


def test_without_source_every_string_is_a_candidate():
    exec(source_of("GET('shop')"), namespace := {})
    assert "shop" in requested_names(namespace["test"], {})
