"""How a user names a cluster that runs elsewhere: its address, the way to log in, and shell commands.

The commands kill, restart, pause and resume a broker: `docker kill kafka-{broker}`.
"""

import os
import re
import signal
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from subprocess import DEVNULL

import trio

from brokerdemo.client.client_config import ClientConfig
from brokerdemo.client.security_settings import Login
from brokerdemo.cluster.up_options import PORT_MAX
from brokerdemo.errors import ClusterError, Code

BROKER = "{broker}"
COMMAND_WITHIN_S = 60
PATIENCE_MS = 180_000
"""Apache Kafka notices a dead broker after 9 s or 18 s, and needs up to a minute or two to start one. No wait
ends earlier there."""
COMMANDS = ("kill", "restart", "pause", "resume")


@dataclass(frozen=True, slots=True, kw_only=True)
class ExternalOptions:
    """A cluster by the addresses of some brokers, and commands with `{broker}` for the broker's id.

    `restart` starts a broker, and stops it first if it runs. Each command returns when it is done. `client_config` is a
    client.properties for TLS and SASL.
    """

    bootstrap: str
    kill: str = ""
    restart: str = ""
    pause: str = ""
    resume: str = ""
    client_config: str = ""

    def __post_init__(self) -> None:
        _ = self.addresses, self.login
        for name in COMMANDS:
            command = getattr(self, name)
            if command and BROKER not in command:
                raise ClusterError(
                    Code.USAGE, f"--{name} {command!r} has no {BROKER}", "it must say which broker is meant",
                    f"--{name} 'docker {name} kafka-{BROKER}'",
                )  # fmt: skip

    @property
    def addresses(self) -> list[tuple[str, int]]:
        return parse_bootstrap(self.bootstrap)

    @property
    def client_settings(self) -> dict[str, str]:
        return ClientConfig.read(self.client_config).settings

    @property
    def login(self) -> Login:
        return ClientConfig.read(self.client_config).login()

    def need(self, *names: str) -> None:
        """ClusterError 11 if one of these commands was not given."""
        if missing := [name for name in names if not getattr(self, name)]:
            raise ClusterError(
                Code.SCENARIO_BROKEN, f"this needs a command to {' and one to '.join(missing)} a broker", "",
                " ".join(f"--{name} 'COMMAND {BROKER}'" for name in missing),
            )  # fmt: skip

    async def run(self, name: str, broker: int) -> None:
        """Run one of the commands; ClusterError 11 when it was not given, 7 when it fails or hangs."""
        self.need(name)
        command: str = getattr(self, name).replace(BROKER, str(broker))
        # A file, because a broker that the command has started would keep a pipe open.
        with tempfile.TemporaryFile() as errors:
            process = await trio.lowlevel.open_process(
                ["/bin/sh", "-c", command], stdin=DEVNULL, stdout=DEVNULL, stderr=errors, start_new_session=True
            )
            # One that was begun is waited for, or nobody would know what it did.
            with trio.CancelScope(shield=True, deadline=trio.current_time() + COMMAND_WITHIN_S):
                await process.wait()
            if process.returncode is None:
                with suppress(ProcessLookupError, PermissionError):  # macOS raises the latter for a group of zombies
                    os.killpg(process.pid, signal.SIGKILL)
                with trio.CancelScope(shield=True):
                    await process.wait()
                raise ClusterError(
                    Code.ENVIRONMENT, f"{command!r} has not ended after {COMMAND_WITHIN_S} s",
                    "a command returns when it is done, and does not wait for the broker to end",
                    f"--{name} '... &'",
                )  # fmt: skip
            errors.seek(0)
            output = errors.read().decode(errors="replace").strip()
        if process.returncode:
            raise ClusterError(Code.ENVIRONMENT, f"{command!r} ended with exit code {process.returncode}", output)


def parse_bootstrap(text: str) -> list[tuple[str, int]]:
    """Return the addresses in a value of `--bootstrap`. Raises ClusterError with the one that is wrong."""
    found = []
    for address in text.split(","):
        host, _, port = address.strip().rpartition(":")
        if not host or not re.fullmatch(r"\d{1,5}", port) or int(port) > PORT_MAX:
            raise ClusterError(
                Code.USAGE, f"--bootstrap: {address!r} is not HOST:PORT", "", "--bootstrap host1:9092,host2:9092"
            )
        found.append((host.strip("[]"), int(port)))
    return found


def only_here(what: str) -> ClusterError:
    """The error for something that an external cluster does not have."""
    return ClusterError(
        Code.SCENARIO_BROKEN,
        f"this needs {what}, which only a cluster of brokerdemo has",
        "",
        "brokerdemo scenario run NAME, without --bootstrap",
    )
