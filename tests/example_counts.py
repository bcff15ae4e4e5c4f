"""Lets a slow Hypothesis test lower its number of examples without overriding the profile of `make unit`."""

from hypothesis import settings


def at_most(examples: int) -> int:
    """Return `examples`, or the profile's `max_examples` if that is lower."""
    return min(examples, settings().max_examples)
