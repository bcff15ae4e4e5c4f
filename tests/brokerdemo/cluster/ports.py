"""Check that a cluster has released its ports."""

import socket


def are_free(ports: range) -> bool:
    for port in ports:
        with socket.socket() as one:
            try:
                one.bind(("127.0.0.1", port))
            except OSError:
                return False
    return True
