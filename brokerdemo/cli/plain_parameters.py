"""Keeps typer from importing pydantic, which would nearly double the run time of a command such as `status`.

typer validates every parameter with pydantic. Nearly all of ours are strings or flags, which need no validation:
the commands parse them. If typer stops calling `get_runtime_param`, the commands still work, only more slowly.
"""

import inspect
from typing import Annotated, Any, get_args, get_origin

_PLAIN = (str, str | None, bool, bool | None, list[str], list[str] | None)


class _Unvalidated:
    """Replaces typer's validator, `RuntimeParam`, and accepts every value."""

    def coerce(self, value: object, **_context: object) -> object:
        return list(value) if isinstance(value, tuple) else value


def skip_validation(command: Any, context: Any) -> None:
    """Turn off typer's validation for the string and boolean parameters of a command and its subcommands."""
    declared = inspect.signature(command.callback).parameters.values() if command.callback else ()
    plain = {parameter.name for parameter in declared if _is_plain(parameter.annotation)}
    for parameter in command.get_params(context):
        if parameter.name in plain or parameter.name == "help":
            parameter.get_runtime_param = _Unvalidated
    for subcommand in getattr(command, "commands", {}).values():
        skip_validation(subcommand, context)


def _is_plain(annotation: object) -> bool:
    return (get_args(annotation)[0] if get_origin(annotation) is Annotated else annotation) in _PLAIN
