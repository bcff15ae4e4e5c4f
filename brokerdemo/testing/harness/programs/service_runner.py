"""`ServiceRunner`: runs a user's service, and the commands around it, for `certify`, `explore` and the fixtures."""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol

import trio

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.testing.harness.programs.program import CHECK_WITHIN_S, Program, run_check
from brokerdemo.testing.harness.programs.record_files import save_records
from brokerdemo.testing.harness.programs.run_variables import RunVariables
from brokerdemo.testing.harness.programs.service_spec import ServiceSpec
from brokerdemo.testing.harness.programs.user_commands import failure_of
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.matching import TopicRecord

OUTPUT = "output.txt"
SECOND, SETUP, FEED, CHECK = "second", "setup", "feed", "check"
_NOT_EXECUTED = (126, 127)
"""The exit codes with which a shell reports that a command is not executable, or does not exist."""


class Access(Protocol):
    def __call__(self, *, is_under_test: bool = False) -> tuple[str, dict[str, str]]:
        """Return the bootstrap address and the environment variables of a client, as `client_access` does."""


class Launch(NamedTuple):
    """How one of the user's commands is started. The fields from `line` on are arguments of `Program`."""

    name: str
    """The name of an instance, or `SETUP`, `FEED` or `CHECK`."""
    number: int
    """The instance whose port the command gets."""
    line: str
    environment: Mapping[str, str]
    directory: Path | None = None
    rewrite: Callable[[str], str] = lambda line: line


type Workspace = Callable[[Launch], Launch]
"""Adapts each command to where a tool runs it, such as in a copy of the user's project."""


class ServiceRunner:
    """Gives a service's instances, its setup, its feed and its check one environment, and a file each in `directory`.

    An instance is a `Program`, which its tool starts, stops and kills. The tool also decides whether a refused record
    is offered again. Without `variables`, the commands get no name and no port.
    """

    def __init__(
        self,
        command: str,
        directory: Path,
        access: Access,
        *,
        service: ServiceSpec | None = None,
        variables: RunVariables | None = None,
        workspace: Workspace | None = None,
    ) -> None:
        self._command = command
        self._directory = directory.absolute()
        self._access = access
        self._service = service or ServiceSpec()
        self._variables = variables
        self._workspace = workspace

    def instance(self, number: int = 1) -> Program:
        """Return an instance that has not started. Raises ClusterError (usage) if the command cannot be parsed."""
        return self._instance(f"instance {number}", number, OUTPUT if number == 1 else f"output-{number}.txt")

    def second_instance(self) -> Program:
        """Return the instance that a fault starts beside the first one."""
        return self._instance(SECOND, 2, "output-second-instance.txt")

    def _instance(self, name: str, number: int, output: str) -> Program:
        bootstrap, environment = self._access(is_under_test=True)
        return self._program(Launch(name, number, self._command, environment), bootstrap, output)

    def _program(self, launch: Launch, bootstrap: str, output: str = "") -> Program:
        if self._variables:
            launch = launch._replace(environment={**launch.environment, **self._variables.of_instance(launch.number)})
        if self._workspace:
            launch = self._workspace(launch)
        path = self._directory / (output or f"{launch.name}.txt")
        _, _, line, environment, directory, rewrite = launch
        return Program(line, bootstrap, path, directory=directory, environment=environment, rewrite=rewrite)

    def feed(self, access: tuple[str, dict[str, str]] | None = None) -> Callable[[int], Awaitable[str]]:
        """Return a function that offers the user's feed the record with an index, and returns any refusal.

        `access` replaces that of the cluster. The function raises ClusterError (usage) if the feed cannot be started.
        """
        service = self._service
        if callable(deliver := service.deliver):
            return lambda index: failure_of(deliver, service.line(index))
        bootstrap, environment = access or self._access()
        return partial(self._offer, self._program(Launch(FEED, 1, deliver, environment), bootstrap))

    async def _offer(self, command: Program, index: int) -> str:
        stdin = self._directory / "record"
        await trio.Path(stdin).write_bytes(self._service.line(index, end=b"\n"))
        try:
            await command.start(stdin=stdin)
            await command.wait()
        finally:
            await command.kill()  # it is still running if the wait was cancelled
        if command.exit_code in _NOT_EXECUTED:
            do = "check that the command runs in a shell in this directory"
            raise ClusterError(Code.USAGE, "the feed command cannot be started", command.last_output(), do)
        return f"{command.last_output()}\nexit code {command.exit_code}".lstrip() if command.exit_code else ""

    async def set_up(self, command: str, within_s: float = CHECK_WITHIN_S) -> str:
        """Run a setup command. Return its last output if it fails, or an empty string."""
        return await self._run_to_end(SETUP, command, within_s, {})

    async def check(
        self,
        command: str,
        fed: Iterable[int],
        inputs: Iterable[TopicRecord],
        outputs: Iterable[TopicRecord],
        within_s: float = CHECK_WITHIN_S,
    ) -> str:
        """Run a check command. `fed` has the indexes of the delivered records. Return its last output if it fails."""
        files = await trio.to_thread.run_sync(self._save_for_check, fed, inputs, outputs)
        return await self._run_to_end(CHECK, command, within_s, files)

    def _save_for_check(
        self, fed: Iterable[int], inputs: Iterable[TopicRecord], outputs: Iterable[TopicRecord]
    ) -> dict[str, str]:
        """Write the three files of a check, and return the variables that name them."""
        files = {
            "BROKERDEMO_FED": self._directory / "fed.txt",
            "BROKERDEMO_INPUTS": save_records(inputs, self._directory / "inputs.ndjson"),
            "BROKERDEMO_OUTPUTS": save_records(outputs, self._directory / "outputs.ndjson"),
        }
        files["BROKERDEMO_FED"].write_bytes(b"".join(self._service.line(index) + b"\n" for index in fed))
        return {name: str(path) for name, path in files.items()}

    async def _run_to_end(self, name: str, command: str, within_s: float, files: Mapping[str, str]) -> str:
        bootstrap, environment = self._access()
        program = self._program(Launch(name, 1, command, {**environment, **files}), bootstrap)
        return await run_check(program, within_s, f"the {name}")

    @staticmethod
    async def evict(admin: AdminClient, history: ProgramHistory, only: Collection[str] | None = None) -> None:
        """Remove all members from a service's groups, or `only` those with these ids, as session timeouts would."""
        for group in history.group_ids:
            await admin.remove_members(group, only)
