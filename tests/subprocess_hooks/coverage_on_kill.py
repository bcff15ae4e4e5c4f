"""Keeps the coverage of a cluster's processes when they are killed.

coverage.py saves its data when a process exits, but most brokers of the tests end with SIGKILL: in a fault, or when
their cluster is removed. So the supervisor sends another signal instead, whose handler saves the data and then kills
the process. The event loop stops at the same moment, and the exit status is the same, but the death comes later.

The data is still lost if a process is killed by anything other than the supervisor.
"""

import os
import signal
import sys

SAVE_AND_DIE = signal.SIGUSR2


def _save_and_die(_number: int, _frame: object) -> None:
    signal.signal(SAVE_AND_DIE, signal.SIG_IGN)
    try:
        sys.modules["coverage"].Coverage.current().save()
    finally:
        os.kill(os.getpid(), signal.SIGKILL)


def replace_sigkill() -> None:
    """Patch a zygote or a fork server before its first fork. Its children inherit the handler and the patch."""
    is_zygote = "brokerdemo.cluster.processes.zygote" in sys.modules and "pytest" not in sys.modules
    if not is_zygote or "coverage" not in sys.modules or signal.getsignal(SAVE_AND_DIE) is _save_and_die:
        return
    from brokerdemo.cluster.processes.child import Child

    send = Child.send

    def send_or_replace(child: Child, signum: signal.Signals) -> bool:
        if signum != signal.SIGKILL:
            return send(child, signum)
        child.doomed = True
        was_alive = send(child, SAVE_AND_DIE)
        send(child, signal.SIGCONT)  # it may be paused, or have stopped itself for a request fault
        return was_alive

    Child.send = send_or_replace
    signal.signal(SAVE_AND_DIE, _save_and_die)
