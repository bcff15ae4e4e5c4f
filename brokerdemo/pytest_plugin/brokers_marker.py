"""The arguments of the `brokers` marker: checks them, and finds the cluster or the ensemble that they describe."""

import inspect
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import pytest

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.pytest_plugin.clusters import Clusters
from brokerdemo.pytest_plugin.environment import require_sockets, require_trio, stable_home
lazy from brokerdemo.pytest_plugin.lifecycle import Lifecycle
lazy from brokerdemo.testing.harness.control.cluster_arguments import (
    InvalidArguments,
    check_names,
    describe,
    options_of,
)
lazy from brokerdemo.testing.judge.verdict import parse_accepted


def shape_of(marker: pytest.Mark | None, defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments of a test's marker, with their defaults. Fail the test if the marker has unknown ones."""
    if marker and marker.args:
        pytest.fail(f"@pytest.mark.brokers takes named arguments: brokers(n={marker.args[0]!r})", pytrace=False)
    shape: dict[str, Any] = {}
    for given in (defaults, marker.kwargs if marker else {}):
        _check_names(given)
        if given.keys() & {"n", "brokers"}:
            shape.pop("broker_ids", None)  # it would override the number
        shape |= {"n" if name == "brokers" else name: value for name, value in given.items()}
    try:
        dict(shape.get("settings") or {})
    except TypeError, ValueError:
        mistake = "@pytest.mark.brokers(settings=...): give names and values, as in {'min.insync.replicas': '2'}"
        raise pytest.fail.Exception(mistake, pytrace=False) from None
    return shape


def _check_names(arguments: Mapping[str, Any]) -> None:
    """Fail the test if the marker does not take arguments with these names."""
    # A signature would evaluate the annotations, and so import trio for a suite that uses only `zookeeper`.
    _self, *own = inspect.getargs(Clusters.start.__code__).args
    try:
        check_names(arguments, others=own)
    except ValueError as error:
        raise pytest.fail.Exception(f"@pytest.mark.brokers {error}", pytrace=False) from None
    if arguments.keys() >= {"n", "brokers"}:
        pytest.fail("@pytest.mark.brokers takes either n or brokers", pytrace=False)
    count = arguments.get("n", arguments.get("brokers"))
    if count and arguments.get("broker_ids"):
        with naming_the_marker(arguments):
            if str(count) != str(named := len(options_of({"broker_ids": arguments["broker_ids"]}).ids)):
                raise ValueError(f"broker_ids names {named} brokers")


def accepted_by(item: pytest.Item, defaults: Mapping[str, Any]) -> frozenset[str]:
    """Return the findings that a test accepts. Fail it if its marker is invalid."""
    shape = shape_of(item.get_closest_marker("brokers"), defaults)
    with naming_the_marker(shape):
        return parse_accepted(shape.get("accept") or (), "test")


@contextmanager
def naming_the_marker(shape: Mapping[str, Any]) -> Iterator[None]:
    """Turn an error in the start of a cluster into a failure of the test that names the marker's arguments."""
    try:
        yield
    except InvalidArguments as error:
        raise pytest.fail.Exception(f"@pytest.mark.brokers({error.named}): {error.reason}", pytrace=False) from None
    except (ClusterError, TypeError, ValueError) as error:
        # Neither the machine nor the state of an external cluster is the fault of the marker.
        is_unrelated = isinstance(error, ClusterError) and error.code in (Code.ENVIRONMENT, Code.SCENARIO_BROKEN)
        message = str(error) if is_unrelated else f"@pytest.mark.brokers({describe(shape)}): {error}"
        raise pytest.fail.Exception(message, pytrace=False) from None


def cluster_of(shape: Mapping[str, Any], clusters: Clusters, *, uses_session: bool) -> Lifecycle:
    """Return the cluster that has these marker arguments. Fail the test with a short message if they are invalid."""
    require_trio()
    require_sockets(unix=True)
    with stable_home(), naming_the_marker(shape):
        return clusters.for_session(**shape) if uses_session else clusters.get(**shape)


def members_of(shape: Mapping[str, Any]) -> tuple[int, int]:
    """Return the numbers of voters and observers that marker arguments ask for."""
    require_trio()
    with naming_the_marker(shape):
        options = options_of({name: shape[name] for name in ("coordination", "observers") if name in shape})
    return options.coordination, options.observers
