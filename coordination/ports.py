"""Finds and checks free TCP ports, with the same result on Linux and macOS."""

import errno
import os
import random
import socket
from collections.abc import Iterator

OWN_PORTS = 13_000, 19_000
"""The range for automatically chosen ports: between the default ports of coordination servers and of brokers."""
PROBE_TIMEOUT_S = 0.2
_LOOPBACK_OF = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def check_free(host: str, port: int) -> None:
    """Raise OSError if a server cannot listen on this address. The errno is EADDRINUSE if the port is taken.

    Servers set SO_REUSEADDR so that they can restart immediately. On macOS that also lets them bind 127.0.0.1:2181
    while another program listens on *:2181, and steal its clients. So a free port must also refuse connections.
    """
    family, kind, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
    with socket.socket(family, kind) as trial:
        trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        trial.bind(address)
    if not port:
        return
    with socket.socket(family, kind) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.settimeout(PROBE_TIMEOUT_S)
        target = (_LOOPBACK_OF.get(str(address[0]), address[0]), *address[1:])
        # If the probe's ephemeral port happens to be `port`, it connects to itself.
        if probe.connect_ex(target) == 0 and probe.getsockname()[1] != port:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))


def unused_ports(host: str) -> Iterator[int]:
    """Yield distinct unused ports, for servers whose ports must be known before they start, or survive a restart.

    The ports are below the ephemeral range, so no outgoing connection of another program can take one in the meantime.
    """
    candidates = range(*OWN_PORTS)
    for port in random.sample(candidates, len(candidates)):
        try:
            check_free(host, port)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
        else:
            yield port
