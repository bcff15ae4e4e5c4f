"""A pytest plugin that reports a hang with the stacks of the test and of the processes that it has started.

A hang ends in one of three ways: pytest-timeout ends the test, the timeout of a subprocess expires, or the test fails
at a deadline of its own. Each way takes the stacks before anything kills the processes.

The processes are found by an inherited variable, because a detached cluster is no descendant of the test. That includes
those of shared fixtures, but none of another xdist worker.
"""

import faulthandler
import os
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest
import pytest_timeout

from tests.subprocess_hooks import stack_dump

HANG_S = 20
"""A timeout or a failure after less time is not treated as a hang."""
RESPONSE_S = 3
"""How long a process that is blocked gets to write its stacks. One that is running gets `BUSY_RESPONSE_S`."""
BUSY_RESPONSE_S = 20
REPORT_S = 60
"""How long pytest-timeout gets to report a hang."""

_FILE = pytest.StashKey()
_STDERR = pytest.StashKey()  # not captured


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session):
    with tempfile.NamedTemporaryFile(prefix="stacks-") as file, open(os.dup(2), "w") as stderr:
        session.stash[_FILE], session.stash[_STDERR] = Path(file.name).resolve(), stderr
        with _stacks_on_timeouts(session.stash[_FILE]):
            return (yield)


@contextmanager
def _stacks_on_timeouts(path):
    communicate = subprocess.Popen.communicate

    def communicate_or_add_stacks(*args, **kwargs):
        try:
            return communicate(*args, **kwargs)
        except subprocess.TimeoutExpired as error:
            if error.timeout >= HANG_S:
                error.add_note(all_stacks(path))
            raise

    def print_stacks(_terminal):
        print(f"\nTimeout: {os.environ.get('PYTEST_CURRENT_TEST')}\n{all_stacks(path)}", file=sys.stderr)

    search_path = [os.environ.get("PYTHONPATH"), os.path.dirname(stack_dump.__file__)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", os.pathsep.join(filter(None, search_path)))
        patch.setenv(stack_dump.FILE_VARIABLE, str(path))
        patch.setattr(subprocess.Popen, "communicate", communicate_or_add_stacks)
        patch.setattr(pytest_timeout, "dump_stacks", print_stacks)  # it prints to stdout, which xdist discards
        yield


def pytest_timeout_set_timer(item, settings):
    """Back up pytest-timeout, which cannot run while a C library such as librdkafka blocks with the GIL held.

    Only the stacks of this process's threads can then be shown. Pytest cancels the timer when it enters the debugger.
    """
    if not pytest_timeout.is_debugging():
        faulthandler.dump_traceback_later(settings.timeout + REPORT_S, file=item.session.stash[_STDERR], exit=True)


def pytest_timeout_cancel_timer():
    faulthandler.cancel_dump_traceback_later()


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.failed and call.duration >= HANG_S:
        report.sections.append(("stacks", all_stacks(item.session.stash[_FILE])))
    return report


def all_stacks(path):
    """Return the stacks of this process, and of all that write theirs to `path`. Paused ones come first."""
    with path.open("a", buffering=1) as file:
        file.truncate(0)
        file.write(f"=== process {os.getpid()}: the test\n")
        faulthandler.dump_traceback(file)
        stack_dump.write_tasks(file.fileno())
        processes = psutil.process_iter(["status"])
        for process in sorted(processes, key=lambda process: process.info["status"] != psutil.STATUS_STOPPED):
            with suppress(psutil.Error):
                if process.environ().get(stack_dump.FILE_VARIABLE) == str(path):
                    _append_stacks(process, path, file)
    return path.read_text(errors="replace").replace(stack_dump.END, "")


def _append_stacks(process, path, file):
    """Write a heading for a process, and wait until the process has written its stacks, if it can."""
    open_files = {opened.fd: opened.path for opened in process.open_files()}
    command = " ".join(" ".join(process.cmdline()).split())
    file.write(f"\n=== process {process.pid} ({process.status()}): {command[:200]}\n")
    if log := open_files.get(2):
        file.write(f"Its stderr is {log}\n")  # this tells the forked processes of a cluster apart
    if process.status() == psutil.STATUS_STOPPED:
        file.write("It is PAUSED, and cannot show its stacks.\n")
        return
    if str(path) not in open_files.values():
        return
    process.send_signal(stack_dump.SIGNAL)
    asked_s = ran_s = time.monotonic()
    while not path.read_bytes().endswith(stack_dump.END.encode()):
        now_s = time.monotonic()
        if process.status() != psutil.STATUS_SLEEPING:
            ran_s = now_s
        if now_s - ran_s > RESPONSE_S or now_s - asked_s > BUSY_RESPONSE_S:
            return
        time.sleep(0.01)
