"""The name and the ports that let a run keep its state apart from that of other runs, such as in one database."""

import os
import secrets
from itertools import count

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.listeners import LOOPBACK
from coordination.ports import check_free

RUN_VARIABLE, PORT_VARIABLE, DESTINATION_VARIABLE = "BROKERDEMO_RUN", "BROKERDEMO_PORT", "BROKERDEMO_DESTINATION"
PORTS = range(20_000, 32_768)
"""Above the ports of our clusters, and below the ephemeral ones, which any connection may take during a restart."""
NAME_BYTES = 6
"""Twelve hexadecimal digits, which the judge recognises as a random id if they appear in a record."""

_positions = count(secrets.randbelow(len(PORTS)))


def free_port(host: str = LOOPBACK) -> int:
    """Return a port that is free on `host`. Consecutive calls return different ports."""
    for _ in PORTS:
        port = PORTS[next(_positions) % len(PORTS)]
        try:
            check_free(host, port)
        except OSError:
            continue
        return port
    raise ClusterError(Code.ENVIRONMENT, f"no port from {PORTS[0]} to {PORTS[-1]} is free on {host}", "", "")


def refuse_fixed_name() -> None:
    """Raise ClusterError (usage) if the environment would give all runs of an exploration the same name."""
    if RUN_VARIABLE in os.environ:
        why = "each run needs a name of its own, or it would find the state of the others"
        raise ClusterError(Code.USAGE, f"${RUN_VARIABLE} is set", why, f"unset {RUN_VARIABLE}")


class RunVariables:
    """The environment variables of one run. A variable that the user has set keeps its value."""

    def __init__(self) -> None:
        self._name = f"run_{secrets.token_hex(NAME_BYTES)}"
        self._ports: dict[int, int] = {}

    def renamed(self) -> RunVariables:
        """Return the variables of a later run, which has a new name and the same ports."""
        later = RunVariables()
        later._ports = self._ports
        return later

    def of_instance(self, instance: int = 1) -> dict[str, str]:
        """Return the variables of an instance. Each instance has its own port, which it keeps across restarts."""
        if instance not in self._ports:
            self._ports[instance] = free_port()
        ours = {RUN_VARIABLE: self._name, PORT_VARIABLE: str(self._ports[instance])}
        return {name: os.environ.get(name, value) for name, value in ours.items()}
