"""Guards in a process whose threads start commands at the same time, as those of `explore` do."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.processes

FORKS_DURING_A_WRITE = """
import os, select, signal, subprocess, threading
from coordination.process_guard import ProcessGuard

guard = ProcessGuard()
with guard.starting():
    pass
guard._shell.send_signal(signal.SIGSTOP)
pipe = guard._shell.stdin
threading.Thread(target=pipe.write, args=[bytes(1 << 22)], daemon=True).start()
while select.select([], [pipe], [], 0)[1]:  # until that thread is blocked inside the file object, as it is in `close`
    pass
subprocess.run(["true"], preexec_fn=os.getpid, check=True)
guard._shell.kill()
os._exit(0)
"""


def test_a_fork_does_not_wait_for_a_thread_that_uses_a_guards_pipe():
    subprocess.run([sys.executable, "-c", FORKS_DURING_A_WRITE], check=True, timeout=60)
