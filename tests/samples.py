"""Turns rows of Prometheus samples into a dictionary."""

from collections.abc import Iterable

from brokerdemo.common.series import SERIES, Row


def samples_of(rows: Iterable[Row]) -> dict[tuple[str, ...], float]:
    """Return each known value by its name and its label values. Fail for an undeclared or repeated sample."""
    samples = {}
    for prefix, labels, values in rows:
        for name, value in values.items():
            key = (prefix + name, *labels.values())
            assert tuple(labels) in ((), SERIES[prefix + name].labels), key
            assert key not in samples, key
            if value is not None:
                samples[key] = value
    return samples
