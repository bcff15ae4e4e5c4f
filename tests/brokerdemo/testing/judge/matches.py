"""Shorthands for the tests of matching."""

from brokerdemo.testing.judge.matching import Matcher


def match(inputs, outputs, id_field=None):
    return Matcher(id_field).match(inputs, outputs)


def unanswered(matching):
    """Return the inputs without an output. If several inputs share an identifier, these are the last ones."""
    return sorted(record for inputs, outputs in matching.matches for record in inputs[len(outputs) :])
