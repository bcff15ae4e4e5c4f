"""A temporary cluster that is owned by this process, for one pytest session, scenario run or command."""

import shutil
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.processes import launcher
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.errors import ClusterError, Code

_EVERY_ADDRESS = {"0.0.0.0", "::"}


@contextmanager
def fresh_cluster(options: UpOptions) -> Iterator[str]:
    """Start a cluster and yield its name, then stop it and delete its files.

    It also stops if this process is killed.
    """
    place = state_dir.layout(options.name)
    _check_addresses(options)
    with state_dir.own(place):
        for _ in launcher.start(replace(options, ends_with_owner=True)):
            pass
        try:
            yield options.name
        finally:
            # Force the shutdown, because the scenario may have left the brokers in any state.
            with suppress(ClusterError), ControlClient.find(options.name).request("down", force=True) as answers:
                _ = answers.result
                answers.wait_closed()
            state_dir.wait_released(place)
            # The logs of a failed run have already been copied.
            shutil.rmtree(place.state_dir, ignore_errors=True)


def _check_addresses(options: UpOptions) -> None:
    """Raise ClusterError if brokers could not reach the advertised address: they would start, but never replicate."""
    if options.advertise is None:
        return
    why = "brokers reach each other at the address that they advertise to clients"
    listening, advertised = _resolve(options.host), _resolve(options.advertise)
    if not advertised:
        do = "advertise an IP address of this machine, such as that of Docker's bridge, or add the name to /etc/hosts"
        raise ClusterError(Code.USAGE, f"{options.advertise!r} cannot be resolved on this machine", why, do)
    if listening and not listening & (advertised | _EVERY_ADDRESS):
        what = f"the brokers would advertise {options.advertise}, and listen on {options.host} only"
        raise ClusterError(Code.USAGE, what, why, f"set the host to {options.advertise} or 0.0.0.0")


def _resolve(host: str) -> set[object]:
    try:
        return {address[0] for *_, address in socket.getaddrinfo(host, 0)}
    except (OSError, UnicodeError):
        return set()
