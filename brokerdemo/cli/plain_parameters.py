"""Lets a command start without pydantic, whose import takes as long as all the rest of `status`.

typer validates every parameter with pydantic. Nearly all of ours are texts or flags, which need no validation, because
the commands parse them. If typer stops calling `get_runtime_param`, the commands still work, only more slowly.
"""

import inspect
from typing import Annotated, Any, get_args, get_origin

_PLAIN = (str, str | None, bool, bool | None, list[str], list[str] | None)


class _Unvalidated:
    """Takes the place of typer's `RuntimeParam`."""

    def coerce(self, value: object, **_context: object) -> object:
        return list(value) if isinstance(value, tuple) else value


def skip_validation(command: Any, context: Any) -> None:
    """Pass the texts and flags of a command, and of its subcommands, to their functions as they were parsed."""
    declared = inspect.signature(command.callback).parameters.values() if command.callback else ()
    plain = {parameter.name for parameter in declared if _is_plain(parameter.annotation)}
    for parameter in command.get_params(context):
        if parameter.name in plain or parameter.name == "help":
            parameter.get_runtime_param = _Unvalidated
    for subcommand in getattr(command, "commands", {}).values():
        skip_validation(subcommand, context)


def _is_plain(annotation: object) -> bool:
    return (get_args(annotation)[0] if get_origin(annotation) is Annotated else annotation) in _PLAIN
