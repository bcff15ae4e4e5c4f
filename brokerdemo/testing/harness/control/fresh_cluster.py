"""A temporary cluster that is owned by this process, for one pytest session, scenario run or command."""

import shutil
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.processes import fork_server, launcher
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.listeners import ALL_ADDRESSES, PLAINTEXT


@contextmanager
def fresh_cluster(
    options: UpOptions, new_zygote: Callable[[], launcher.Zygote] = fork_server.new_zygote
) -> Iterator[str]:
    """Start a cluster and yield its name, then stop it and delete its files.

    It also stops if this process is killed.
    """
    place = state_dir.layout(options.name)
    _check_addresses(options)
    has_started = False
    try:
        with state_dir.own(place):
            for _ in launcher.start(replace(options, ends_with_owner=True), new_zygote):
                pass
            has_started = True
            yield options.name
    finally:
        if has_started:
            # The supervisor stops by force as soon as its owner releases the lock, so no request is needed.
            state_dir.wait_released(place)
            shutil.rmtree(place.state_dir, ignore_errors=True)  # if the supervisor had died


def _check_addresses(options: UpOptions) -> None:
    """Raise ClusterError if brokers could not reach the advertised address: they would start, but never replicate."""
    host, _ = options.advertised_at(0).get(PLAINTEXT, ("", 0))
    if not host:
        return
    why = "brokers reach each other at the address that they advertise to clients"
    listening, advertised = ip_addresses_of(options.plaintext_host), ip_addresses_of(host)
    if not advertised:
        do = f"advertise an IP address of this machine, or give containers a listener of their own: DOCKER://{host}"
        raise ClusterError(Code.USAGE, f"{host!r} cannot be resolved on this machine", why, do)
    if listening and not listening & (advertised | ALL_ADDRESSES):
        what = f"the brokers would advertise {host}, and listen on {options.plaintext_host} only"
        raise ClusterError(Code.USAGE, what, why, f"set the host to {host} or 0.0.0.0")


def ip_addresses_of(host: str) -> set[object]:
    """Return the IP addresses of a host name, or none."""
    try:
        return {address[0] for *_, address in socket.getaddrinfo(host, 0)}
    except OSError, UnicodeError:
        return set()
