"""The earlier name of `brokerdemo.pytest_plugin.fixtures`, for imports, `pytest -p` and `pytest_plugins`.

`keep_importable` would not do, because pytest refuses to register one module under two names.
"""

from importlib import import_module
from typing import Any

_FIXTURES = "brokerdemo.pytest_plugin.fixtures"
pytest_plugins = [_FIXTURES]


def __getattr__(name: str) -> Any:
    return getattr(import_module(_FIXTURES), name)
