"""Runs a user's program in its own process group, so that it can be stopped or killed with all its children.

The group is also terminated if this process dies.
"""

import os
import re
import shlex
import signal
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from subprocess import STDOUT

import trio
lazy import psutil

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.external.requirements import FILES
from brokerdemo.cluster.processes import security_files
from brokerdemo.cluster.processes.host import group_members, is_zombie
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.redaction import secrets_of, shown_command, without
from brokerdemo.kafka.client.security_settings import TOKEN_URL
from brokerdemo.testing.harness.observation.observer import ClusterObserver
from brokerdemo.testing.harness.programs.program_output import error_lines, excerpt
from coordination.tools.process_group import Guard

BOOTSTRAP = "{bootstrap}"
BOOTSTRAP_VARIABLE = "KAFKA_BOOTSTRAP_SERVERS"
CONNECT_VARIABLES = ("ZOOKEEPER_CONNECT", "COORDINATION_CONNECT")
STOP_WITHIN_S = 30.0
"""The time between SIGTERM and SIGKILL, as in Kubernetes."""
STOPPED = (0, -signal.SIGTERM, -signal.SIGINT, 128 + signal.SIGTERM, 128 + signal.SIGINT)
"""The exit codes that count as a clean shutdown after SIGTERM."""
CHECK_WITHIN_S = 60.0
OUTPUT_LINES_SHOWN = 5
_TAIL_BYTES = 1 << 18
_POLL_S = 0.05


class Program:
    """A command that can be started repeatedly. Its stdout and stderr are appended to the file `output`.

    `environment` is added to the environment of this process. `rewrite` is applied to the command at each start.
    Raises ClusterError (usage) if the command cannot be parsed.
    """

    def __init__(
        self,
        command: str,
        bootstrap: str,
        output: Path,
        *,
        directory: Path | None = None,
        environment: Mapping[str, str] | None = None,
        rewrite: Callable[[str], str] = lambda command: command,
    ) -> None:
        self._line = command.replace(BOOTSTRAP, bootstrap)
        parse_command(self._line)
        self._rewrite = rewrite
        self._environment = {**os.environ, BOOTSTRAP_VARIABLE: bootstrap, **(environment or {})}
        self._directory = directory
        self._output = output
        self._output_start = 0
        self._guard = Guard()
        self._process: trio.Process | None = None
        self._group: int | None = None
        """The process group id. Reset to None once the group is empty, because the system may then reuse the id."""

    @property
    def pid(self) -> int:
        """The id of the process that was started last, which is also the id of its process group."""
        assert self._process is not None, "the program has not been started"
        return self._process.pid

    @cached_property
    def secrets(self) -> set[str]:
        """The values that no report may show."""
        return secrets_of(self._line, self._environment)

    def runs(self) -> bool:
        """Return whether the program is running. If a wrapper script exits cleanly, its children still count."""
        if self._process is None:
            return False
        code = self._process.poll()
        return code is None or (self._has_processes() and code in STOPPED)

    @property
    def exit_code(self) -> int | None:
        """The exit code, None while the program is running, or the negated number of the signal that killed it."""
        return None if self._process is None or self.runs() else self._process.returncode

    async def start(self, stdin: Path = Path(os.devnull)) -> None:
        """Kill any processes left from the previous run, and start the program. Raises ClusterError on failure."""
        await self.kill()
        with self._output.open("ab") as output, stdin.open("rb") as source:
            self._output_start = output.tell()
            try:
                self._process = await self._guard.open_process(
                    parse_command(self._rewrite(self._line)),
                    env=self._environment,
                    cwd=self._directory,
                    stdin=source,
                    stdout=output,
                    stderr=STDOUT,
                    start_new_session=True,
                )
            except OSError as error:
                do = "check that the command runs in a shell in this directory"
                what = f"{shown_command(self._line)!r} cannot be started"
                raise ClusterError(Code.USAGE, what, str(error.strerror), do) from None
        self._group = self._process.pid

    async def wait(self) -> None:
        """Wait until the program has ended."""
        if self._process is not None:
            await self._process.wait()
        while self.runs():  # noqa: ASYNC110 - only a parent can wait for a process
            await trio.sleep(_POLL_S)

    async def stop(self, within_s: float = STOP_WITHIN_S) -> bool:
        """Send SIGTERM to the process group, and SIGKILL after `within_s`. Return False if SIGKILL was needed."""
        self.send_signal(signal.SIGTERM)
        with trio.move_on_after(within_s) as waiting:
            await self.wait()
        await self.kill()
        return not waiting.cancelled_caught

    async def kill(self) -> None:
        """Send SIGKILL to the process group, and wait until it is empty. This cannot be cancelled."""
        self.send_signal(signal.SIGKILL)
        with trio.CancelScope(shield=True):
            await self.wait()
            while self._has_processes():  # noqa: ASYNC110
                await trio.sleep(_POLL_S)

    def last_output(self, lines: int = OUTPUT_LINES_SHOWN) -> str:
        """Return the lines that best explain how the program ended, from the end of its output since its last start."""
        return "\n".join(error_lines(self._tail(self._output_start), lines))

    def excerpt(self, since: int | None = None) -> str:
        """Return `last_output` with the last stack trace. `since` is an earlier `output_bytes`, or the last start."""
        return "\n".join(excerpt(self._tail(self._output_start if since is None else since), OUTPUT_LINES_SHOWN))

    @property
    def output_bytes(self) -> int:
        """How much the program has printed, over all its starts."""
        return self._output.stat().st_size

    def _tail(self, since: int) -> str:
        with suppress(OSError), self._output.open("rb") as file:
            file.seek(max(since, file.seek(0, os.SEEK_END) - _TAIL_BYTES))
            return without(self.secrets, file.read().decode(errors="replace"))
        return ""

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process group."""
        if self._group is not None:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._group, number)

    def _has_processes(self) -> bool:
        if self._group is not None and not _is_alive(self._group):
            self._group = None
            self._guard.release()
        return self._group is not None


def client_access(cluster: ClusterObserver, *, is_under_test: bool = False) -> tuple[str, dict[str, str]]:
    """Return the bootstrap address for a program, and its environment variables: the cluster's name, TLS and SASL.

    The program under test may run in a container, so it gets the first listener that `--advertise` has added, unless
    it is to use TLS or SASL.
    """
    settings = cluster.secure_settings
    if cluster._lacks(FILES):  # an external cluster has neither a name nor client files here
        return cluster.bootstrap, client_variables(settings)
    if is_under_test and cluster.listeners and "security.protocol" not in settings:
        settings = {"bootstrap.servers": next(iter(cluster.listeners.values()))}
    environment = client_variables(settings)
    environment |= {f"{BOOTSTRAP_VARIABLE}_{name}": addresses for name, addresses in cluster.listeners.items()}
    environment["BROKERDEMO_CLUSTER"] = cluster.place.name  # the program's own commands must not reach another cluster
    environment["BROKERDEMO_HOME"] = os.fspath(state_dir.home())  # it may change its directory, or $HOME
    if inherited := _inherited_connect_variables():  # they may name a server that other people use
        environment |= dict.fromkeys(inherited, cluster.zookeeper)
    if "security.protocol" in settings:
        environment["KAFKA_CLIENT_PROPERTIES"] = str(cluster.place.security_dir / security_files.CLIENT)
        environment["KAFKA_JAVA_CLIENT_PROPERTIES"] = str(cluster.place.security_dir / security_files.JAVA_CLIENT)
    if token_url := settings.get(TOKEN_URL):
        allowed = f"-D{security_files.JAVA_ALLOWED_URLS}={token_url}"
        environment["JAVA_TOOL_OPTIONS"] = f"{os.environ.get('JAVA_TOOL_OPTIONS', '')} {allowed}".lstrip()
    return settings["bootstrap.servers"], environment


def _inherited_connect_variables() -> list[str]:
    """Return those of `CONNECT_VARIABLES` that this process was started with. A test may have set others on purpose."""
    if not (names := [name for name in CONNECT_VARIABLES if os.environ.get(name)]):
        return []
    at_start = psutil.Process().environ()
    return [name for name in names if os.environ[name] == at_start.get(name)]


def client_variables(settings: Mapping[str, str]) -> dict[str, str]:
    """Return client settings as environment variables, such as `KAFKA_BOOTSTRAP_SERVERS`."""
    environment = {"KAFKA_" + name.upper().replace(".", "_"): value for name, value in settings.items()}
    environment["SPRING_KAFKA_BOOTSTRAP_SERVERS"] = settings["bootstrap.servers"]  # Spring Boot's default is port 9092
    return environment


async def run_check(check: Program, within_s: float = CHECK_WITHIN_S, name: str = "the check") -> str:
    """Run a command that must succeed, such as `--check`. Return its last output if it fails, or an empty string."""
    try:
        await check.start()
        with trio.move_on_after(within_s) as waiting:
            await check.wait()
    finally:
        await check.kill()
    if waiting.cancelled_caught:
        return f"{check.last_output()}\n{name} had not ended after {within_s:g} s".lstrip()
    return "" if check.exit_code == 0 else check.last_output() or f"exit code {check.exit_code}"


def _is_alive(group: int) -> bool:
    """Check whether a process group has a member that is not a zombie. In a container nobody may reap orphans."""
    try:
        os.killpg(group, 0)
    except ProcessLookupError, PermissionError:  # macOS raises the second for a group of zombies
        return False
    members = group_members(group)
    return not members or not all(map(is_zombie, members))  # a member that we cannot see may be alive


def parse_command(line: str) -> list[str]:
    """Return the arguments that run a command line. Raises ClusterError (usage) if it is empty or a quote is open."""
    if re.search(r"[|&;<>()$`\\*?~\n]|^\s*\w+=", line):
        # With a trap the shell outlives SIGTERM until its command has ended, and passes on that command's exit code.
        return ["/bin/sh", "-c", f"trap 'exit $?' TERM; {line}"]
    try:
        if arguments := shlex.split(line):
            return arguments
        why = "it is empty"
    except ValueError:
        why = "it is split into words as by a shell, and a quote or an apostrophe is not closed"
    do = """put a word with an apostrophe in double quotes: "python \\"bob's shop.py\\" {bootstrap}\""""
    raise ClusterError(Code.USAGE, f"the command {shown_command(line)!r} cannot be run", why, do)
