"""The options of `up` as Python arguments: each error names the arguments that it is about, and no others."""

import pytest

from brokerdemo.testing.harness.control.cluster_arguments import check_names, options_of


@pytest.mark.parametrize(
    ("arguments", "begins"),
    [
        ({"n": "many"}, "n='many': "),
        ({"brokers": 999}, "brokers=999: "),
        ({"coordination": 2}, "coordination=2: "),
        ({"observers": 1}, "observers=1: a standalone"),
        ({"racks": 3}, "racks=3: give the names"),
        ({"broker_ids": [1, 1]}, "broker_ids=[1, 1]: "),
        ({"topics": ["orders"]}, "topics=['orders']: "),
        ({"topics": {"a": (0, 1)}}, "topics={'a': (0, 1)}: "),
        ({"n": 2, "topics": {"a": (1, 3)}}, "n=2, topics={'a': (1, 3)}: "),
        ({"session_timeout": 6}, "session_timeout=6: "),
        ({"load": "fast"}, "load='fast': "),
        ({"kafka_version": 3.9}, "kafka_version=3.9: "),
        ({"tls": "maybe"}, "tls='maybe': "),
        ({"sasl": "hunter2"}, "sasl=...: "),
    ],
)
def test_an_invalid_value_is_named(arguments, begins):
    with pytest.raises(ValueError, match=": ") as raised:
        options_of({"seed": 7, **arguments})
    assert str(raised.value).startswith(begins)


@pytest.mark.parametrize(("name", "message"), [("rack", "no argument 'rack'; it has .*racks"), ("data", "temporary")])
def test_an_unknown_argument_is_named(name, message):
    with pytest.raises(ValueError, match=message):
        check_names(["n", "isolate", name], others=["isolate"])


def test_empty_values_turn_a_feature_off():
    options = options_of({"sasl": None, "tls": "", "certificates": 0, "advertise": None, "topics": {}})
    assert (options.secure_listener, options.certificates, options.advertise, options.topics) == ("", False, None, ())
