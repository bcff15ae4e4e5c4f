"""Another plugin may evaluate the annotations of all fixtures, in every project that has ours installed."""

import inspect

from brokerdemo.pytest_plugin import fixtures


def test_the_signature_of_each_fixture_can_be_read():
    functions = [inspect.unwrap(member) for member in vars(fixtures).values() if hasattr(member, "__wrapped__")]
    signatures = {function.__name__: inspect.signature(function) for function in functions}
    assert "brokers" in signatures
