"""Checks the arguments of a request against the annotations of its method."""

from collections.abc import Callable, Mapping, Sequence
from types import NoneType
from typing import Annotated, Any, TypeAliasType, Union, get_args, get_origin

from brokerdemo.common.errors import ClusterError, Code

_JSON_TYPES: dict[object, tuple[tuple[type, ...], str]] = {
    bool: ((bool,), "true or false"),
    int: ((int,), "a whole number"),
    float: ((int, float), "a number"),
    str: ((str,), "a string"),
    Sequence: ((list,), "a JSON array"),
    Mapping: ((dict,), "a JSON object"),
}
"""For each annotation, the types of the JSON values that it accepts, and their description."""


def check_arguments(verb: str, method: Callable[..., object], arguments: Mapping[str, Any]) -> None:
    """Raise ClusterError (USAGE) unless these JSON values fit the method's parameters. None counts as omitted."""
    parameters = {name: annotation for name, annotation in method.__annotations__.items() if name != "return"}
    if unknown := sorted(arguments.keys() - parameters.keys()):
        raise usage(f"{verb} takes no {', '.join(unknown)}", f"it takes {', '.join(parameters) or 'nothing'}")
    for name, annotation in parameters.items():
        if (value := arguments.get(name)) is not None:
            _check(verb, name, value, annotation)
        elif name not in (method.__kwdefaults__ or {}):
            raise usage(f"{verb} needs {name}")


def _check(verb: str, name: str, value: object, annotation: Any) -> None:
    expected = []
    for kind in _alternatives(annotation):
        kind, *bounds = get_args(kind) if get_origin(kind) is Annotated else (kind,)
        types, description = _JSON_TYPES[get_origin(kind) or kind]
        if type(value) in types:
            for each in bounds:
                each.check(name, value)
            for item in value if isinstance(value, list) else ():
                _check(verb, f"an item of {name}", item, *get_args(kind))
            return
        expected.append(description)
    raise usage(f"{verb}: {name}={value!r} is not {' or '.join(expected)}")


def _alternatives(annotation: Any) -> list[Any]:
    """Return the members of a union, with aliases expanded and without None."""
    if isinstance(annotation, TypeAliasType):
        return _alternatives(annotation.__value__)
    if get_origin(annotation) is Union:
        return [kind for member in get_args(annotation) for kind in _alternatives(member)]
    return [] if annotation is NoneType else [annotation]


def usage(what: str, why: str = "") -> ClusterError:
    return ClusterError(Code.USAGE, what, why, 'send one line: {"verb": "status"}')
