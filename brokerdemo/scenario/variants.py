"""The variants of a scenario: what `--vary` and `vary=` may name, and how a value changes the scenario.

Every variant is built before the first run, so a wrong name or value is refused at once.
"""

import difflib
import inspect
import json
import math
import typing
from annotationlib import Format, ForwardRef, call_evaluate_function
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import product
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Final, Literal

from brokerdemo.cluster.up_options import UpOptions, up_options
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.redaction import HIDDEN_VALUE, named_secrets, shows_secrets
from brokerdemo.common.signatures import signature_of
from brokerdemo.testing.harness.control.cluster_arguments import FIELDS, reason_of
lazy from brokerdemo.broker.settings.assignments import as_texts, shown_settings
lazy from brokerdemo.scenario.declare import Scenario

type Axes = Mapping[str, Sequence[Any]]
"""The values for each name that is varied."""

VARIANTS_MAX: Final = 100
ITEM_SEPARATOR: Final = "+"
"""Separates the items of one value, as in `kinds=kill+pause`. A comma separates the values."""
_OF_TOPICS: Final = {"partitions": "partitions", "replication_factor": "rf"}
_OPTIONS: Final = {name: field for name, field in FIELDS.items() if name != "seed" and not up_options()[field].secret}
_OF_READERS: Final = {"readers": "declared_readers", "group_protocol": "declared_protocol"}
_OF_RUNNING_CLUSTER: Final = ("load", *_OF_READERS)
"""The options that can vary without starting a cluster. So can settings and parameters."""


def parse_flags(texts: Iterable[str]) -> dict[str, list[str]]:
    """Parse the values of `--vary`, such as `brokers=3,5`. Raise ClusterError (usage)."""
    axes: dict[str, list[str]] = {}
    for text in texts:
        name, _, listed = (part.strip() for part in text.partition("="))
        values = [value.strip() for value in listed.split(",")]
        if not name or not all(values):
            raise ClusterError(Code.USAGE, f"--vary {name} lacks a name or a value", "", "--vary brokers=3,5")
        if _key(name) in map(_key, axes):
            raise ClusterError(Code.USAGE, f"--vary {name} is given twice", "", f"--vary {name}=A,B")
        axes[name] = values
    return axes


def variants_of(scenario: Scenario, given: Axes, *, running: str = "") -> list[Scenario]:
    """Return a scenario for each combination of the values. A `given` name replaces the one that is declared.

    `running` is the option that names an existing cluster, if any. Raises ValueError.
    """
    declared = {_key(name): values for name, values in scenario.vary.items()}
    axes = {name: list(values) for name, values in scenario.vary.items() if _key(name) not in map(_key, given)}
    for name, texts in given.items():
        by_label = {_label(value): value for value in declared.get(_key(name), ())}
        axes[name] = [by_label.get(text, text) for text in texts]
    if (count := math.prod(map(len, axes.values()))) > VARIANTS_MAX:
        raise ValueError(f"there would be {count} variants, and the limit is {VARIANTS_MAX}")
    for name, values in axes.items():
        _check_name(scenario, name, running)
        if not values or len(set(map(_label, values))) < len(values):
            raise ValueError(f"{name} needs one or more different values")
    variants = [_variant(scenario, dict(zip(axes, values, strict=True))) for values in product(*axes.values())]
    return [_without_secrets(variant, axes) for variant in variants]


def _without_secrets(variant: Scenario, axes: Axes) -> Scenario:
    """Label a secret by its place among the values, because names, reports and commands show the labels."""
    places = {name: list(map(_label, axes[name])).index(variant.variant[name]) for name in secret_values(variant)}
    return replace(variant, variant={**variant.variant, **{n: f"{HIDDEN_VALUE}{at + 1}" for n, at in places.items()}})


def varies_topics(variant: Scenario) -> bool:
    """Return True if a variant has its own number of partitions or replicas."""
    return not varied_options(variant).isdisjoint(_OF_TOPICS)


def varied_options(variant: Scenario) -> set[str]:
    """Return the names that a variant sets, with underscores, except those of its function's parameters."""
    return set(map(_key, variant.variant)) - variant.arguments.keys()


def vary_words(variants: Sequence[Mapping[str, str]]) -> Iterator[str]:
    """Yield the options that give these variants, beginning with the first."""
    for name in variants[0]:
        yield from ("--vary", f"{name}={','.join(dict.fromkeys(variant[name] for variant in variants))}")


def secret_values(variant: Scenario) -> dict[str, str]:
    """Return the text arguments that are or contain secrets. `Scenario.variant` has placeholders for them."""
    texts = {name: text for name in variant.variant if isinstance(text := variant.arguments.get(_key(name)), str)}
    return {name: text for name, text in texts.items() if any(named_secrets(f"{name}={text}")) and not shows_secrets()}


def parameters_of(scenario: Scenario) -> dict[str, inspect.Parameter]:
    """Return the named parameters of a scenario's function, after the cluster."""
    parameters = list(signature_of(scenario.story).parameters.values())[1:]
    return {it.name: it for it in parameters if it.kind in (it.POSITIONAL_OR_KEYWORD, it.KEYWORD_ONLY)}


def _key(name: str) -> str:
    return "group_protocol" if name == "group.protocol" else name.replace("-", "_")  # as clients spell it


def _label(value: object) -> str:
    if isinstance(value, list | tuple):
        return ITEM_SEPARATOR.join(map(_label, value))
    if isinstance(value, bool):
        return str(value).lower()
    return getattr(value, "__name__", None) or str(value)


def _check_name(scenario: Scenario, name: str, running: str) -> None:
    key, parameters = _key(name), parameters_of(scenario)
    if key in parameters or _is_setting(name):
        return
    if key not in (*_OPTIONS, *_OF_TOPICS, *_OF_READERS):
        names = [known.replace("_", "-") for known in (*parameters, *_OF_TOPICS, *_OF_READERS, *_OPTIONS)]
        similar = difflib.get_close_matches(name, names, 1)
        hint = f"did you mean {similar[0]}?" if similar else f"it can vary a setting, or {', '.join(names)}"
        raise ValueError(f"{scenario.name} has nothing named {name}; {hint}")
    creates_topics = running == "--bootstrap" and key in _OF_TOPICS
    if running and key not in _OF_RUNNING_CLUSTER and not creates_topics:
        raise ValueError(f"{name} cannot change the running cluster of {running}")


def _is_setting(name: str) -> bool:
    return "." in _key(name) or name.isupper()


def _variant(scenario: Scenario, values: Mapping[str, Any]) -> Scenario:
    parameters = parameters_of(scenario)
    arguments, options, settings, of_topics = {}, {}, {}, {}
    of_readers: dict[str, Any] = {}
    labels = {name: _label(value) for name, value in values.items()}
    for name, value in values.items():
        key = _key(name)
        if _is_setting(name):
            settings[name] = labels[name]
            continue
        try:
            if key in parameters:
                arguments[key] = _argument(scenario, parameters[key], value)
            elif key in _OF_READERS:
                of_readers[_OF_READERS[key]] = _converted(labels[name], int if key == "readers" else str)
            elif key in _OF_TOPICS:
                of_topics[_OF_TOPICS[key]] = _positive(labels[name])
            else:
                options[_OPTIONS[key]] = up_options()[_OPTIONS[key]].read(labels[name].replace(ITEM_SEPARATOR, ","))
        except (ValueError, ClusterError) as error:
            raise ValueError(f"{name}={labels[name]}: {reason_of(error)}") from None
    if unset := [name for name, it in parameters.items() if it.default is it.empty and name not in arguments]:
        raise ValueError(f"the parameter {unset[0]} of {scenario.name} needs a default, or --vary {unset[0]}=VALUE")
    _check_settings(settings)
    try:
        up_fields = {**scenario.up_fields, **options} | _with_topics(scenario, options, of_topics)
        variant = replace(scenario, up_fields=up_fields, **of_readers)
    except ValueError as error:
        raise ValueError(f"{' '.join(f'{name}={label}' for name, label in labels.items())}: {error}") from None
    return replace(variant, variant=labels, arguments=arguments, settings=_merged(scenario.settings, settings))


def _with_topics(scenario: Scenario, options: Mapping[str, Any], of_topics: Mapping[str, int]) -> dict[str, Any]:
    """Return the field `topics` if their partitions or replicas vary. The default topic depends on the `options`."""
    if not of_topics:
        return {}
    topics = options.get("topics") or scenario.up_fields.get("topics")
    if topics is None:
        topics = replace(scenario, up_fields={**scenario.up_fields, **options}).topics
    if not topics:
        raise ValueError(f"{scenario.name} declares no topic")
    return {"topics": tuple(replace(topic, has_default_rf=False, **of_topics) for topic in topics)}


def _positive(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise ValueError("expected a whole number of at least 1")
    return int(text)


def _check_settings(settings: Mapping[str, str]) -> None:
    """Raise ValueError for a setting that is invalid, would show a secret in every report, or changes nothing."""
    if not settings:
        return
    try:
        options = UpOptions(settings=tuple(settings.items()))
    except ClusterError as error:
        raise ValueError(reason_of(error)) from None
    if len(as_texts(settings)) < len(settings):
        raise ValueError(f"two of {', '.join(settings)} are the same setting")
    if note := options.selected_settings.note:
        raise ValueError(note)
    if secret := [name for name, text in shown_settings(settings).items() if text == HIDDEN_VALUE]:
        raise ValueError(f"{secret[0]} may be a secret, and reports show what is varied")


def _merged(declared: Mapping[str, str], varied: Mapping[str, str]) -> Mapping[str, str]:
    """Return both sets of settings under their stored names, because one setting can be written in several ways."""
    if not varied:
        return declared
    return as_texts(declared) | as_texts(varied)


def _argument(scenario: Scenario, parameter: inspect.Parameter, value: object) -> object:
    """Convert a text to the type of a parameter, which its annotation gives, or else its default."""
    if not isinstance(value, str):
        return value
    wanted = parameter.annotation
    if isinstance(wanted, str):  # as with `from __future__ import annotations`
        try:
            wanted = eval(wanted, scenario.story.__globals__)
        except NameError:
            wanted = parameter.empty
    if isinstance(wanted, ForwardRef):
        wanted = parameter.empty
    if wanted is parameter.empty and parameter.default not in (parameter.empty, None):
        wanted = type(parameter.default)
    return _converted(value, wanted)


def _converted(text: str, wanted: Any) -> object:
    if isinstance(wanted, typing.TypeAliasType):
        return _converted(text, call_evaluate_function(wanted.evaluate_value, Format.FORWARDREF))
    container, items = typing.get_origin(wanted) or wanted, typing.get_args(wanted)
    if container is UnionType and len(others := [it for it in items if it is not NoneType]) == 1:
        return None if text.lower() == "none" else _converted(text, others[0])
    if container in (tuple, list, Sequence):
        converted = [_converted(item, items[0] if items else None) for item in text.split(ITEM_SEPARATOR)]
        return converted if container is list else tuple(converted)
    choices = (True, False) if wanted is bool else items if container is Literal else None
    if choices is not None:
        by_label = {_label(choice).lower(): choice for choice in choices}
        if text.lower() not in by_label:
            raise ValueError(f"choose from {', '.join(map(_label, choices))}")
        return by_label[text.lower()]
    if wanted in (int, float, str, Path):
        try:
            return wanted(text)
        except ValueError:
            raise ValueError(f"expected a {'whole ' * (wanted is int)}number") from None
    with suppress(ValueError):
        return json.loads(text)  # nothing says what it is, so take a number or a boolean as such
    return text
