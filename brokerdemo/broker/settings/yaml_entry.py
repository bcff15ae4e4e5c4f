"""Parses one YAML entry of a pasted text (`pasted`) with PyYAML.

Only the syntax tree is built. Every value therefore stays the text that was written: `no` does not become False, nor
`010` eight, and no tag constructs an object.
"""

import re
from collections.abc import Callable, Iterator
from typing import Any

import yaml

from brokerdemo.broker.settings.names import NAME, is_variable, reference_to

type Item = tuple[str, str] | str
"""A name and its value, or a line such as `KEY=VALUE` that may have further settings."""

_DEPTH_MAX = 8
_EVENTS_MAX = 10_000


class _NotSettingsError(Exception):
    """The YAML has a structure that is not used for settings."""


def parse_yaml_entry(text: str, is_heading: Callable[[str], bool]) -> list[Item] | None:
    """Return the settings in a mapping, a list of `KEY=VALUE` or a Kubernetes `env` list. Otherwise return None."""
    try:
        _check_size(text)
        return list(_items(yaml.compose(text, yaml.BaseLoader), is_heading))
    except yaml.YAMLError, _NotSettingsError, ValueError, OverflowError:  # the last two for escapes beyond Unicode
        return None


def _check_size(text: str) -> None:
    """Reject aliases, with which a short text can stand for a huge one, and collections that are too deep or long."""
    depth = 0
    for count, event in enumerate(yaml.parse(text, yaml.BaseLoader)):
        if isinstance(event, yaml.CollectionStartEvent):
            depth += 1
        elif isinstance(event, yaml.CollectionEndEvent):
            depth -= 1
        if isinstance(event, yaml.AliasEvent) or depth > _DEPTH_MAX or count > _EVENTS_MAX:
            raise _NotSettingsError


def _items(node: Any, is_heading: Callable[[str], bool]) -> Iterator[Item]:
    if isinstance(node, yaml.ScalarNode):
        yield _text(node)
    elif isinstance(node, yaml.SequenceNode):
        for child in node.value:
            if isinstance(child, yaml.MappingNode) and "name" in _fields(child):
                yield _kubernetes_variable(_fields(child))
            else:
                yield from _items(child, is_heading)
    else:
        for name, value in _fields(node).items():
            yield from _items(value, is_heading) if is_heading(name) else [_setting(name, value)]


def _fields(mapping: yaml.MappingNode) -> dict[str, yaml.Node]:
    return {_name(key): value for key, value in mapping.value}


def _kubernetes_variable(fields: dict[str, yaml.Node]) -> Item:
    if fields.keys() - {"name", "value", "valueFrom"}:
        raise _NotSettingsError
    name = _name(fields["name"])
    if "valueFrom" in fields:
        return name, reference_to(name)
    return name, _text(fields["value"]) if "value" in fields else ""


def _setting(name: str, node: yaml.Node) -> Item:
    if isinstance(node, yaml.SequenceNode):
        return name, ",".join(map(_text, node.value))
    text = _text(node)
    assert isinstance(node, yaml.ScalarNode)
    if node.style:  # quotes or a block say where the value ends
        return name, text.strip()
    if not text and is_variable(name):  # Compose takes its value from the shell
        return name, reference_to(name)
    return f"{name}={text}"


def _name(node: yaml.Node) -> str:
    name = _text(node)
    if not re.fullmatch(NAME, name):
        raise _NotSettingsError
    return name


def _text(node: yaml.Node) -> str:
    """Return a scalar as one line."""
    if not isinstance(node, yaml.ScalarNode):
        raise _NotSettingsError
    return str(node.value).replace("\n", " ")
