"""The pytest plugin of `make unit`, which runs only the tests that start no process.

No list says which tests those are. The plugin replaces the functions that start a process, and skips a test as soon as
it or one of its fixtures calls one of them.
"""

from collections.abc import Iterator
from typing import NoReturn

import pytest

STARTERS = (
    "subprocess.Popen.__init__",
    "multiprocessing.util.spawnv_passfds",
    "os.fork",
    "os.forkpty",
    "os.posix_spawn",
    "os.posix_spawnp",
    "os.system",
)

_was_refused = False
"""Whether the current test has tried to start a process."""
_consequences: list[BaseException] = []
"""The exceptions that refusals have led to. A shared fixture raises the same one again for each of its tests."""


def _refuse(*_args: object, **_kwargs: object) -> NoReturn:
    global _was_refused
    _was_refused = True
    raise RuntimeError("`make unit` starts no process")  # unlike a skip, this lets libraries clean up


@pytest.fixture(scope="session", autouse=True)
def _no_processes() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        for name in STARTERS:
            patch.setattr(name, _refuse)
        yield


def pytest_runtest_logstart() -> None:
    global _was_refused
    _was_refused = False


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(call: pytest.CallInfo[None]) -> None:
    """Turn the failure after a refusal into a skip, whichever exception a nursery or a cleanup has made of it."""
    if call.excinfo is not None and (_was_refused or call.excinfo.value in _consequences):
        _consequences.append(call.excinfo.value)
        call.excinfo = pytest.CallInfo.from_call(lambda: pytest.skip("starts a process"), call.when).excinfo
