"""The start positions of `consume --from` and `groups reset-offsets --to`."""

import time

import pytest

from brokerdemo.cli.consume import begin_at
from brokerdemo.common.errors import ClusterError
from brokerdemo.kafka.client.consumer import Begin, Place


@pytest.mark.parametrize(
    ("text", "begin"),
    [
        ("beginning", Begin(Place.START)),
        ("end", Begin(Place.END)),
        ("7", Begin(Place.OFFSET, 7)),
        ("-7", Begin(Place.END, 7)),
        ("10m", Begin(Place.TIMESTAMP, 400_000)),
        ("1970-01-01T00:01:00+00:00", Begin(Place.TIMESTAMP, 60_000)),
    ],
)
def test_a_start_position_is_parsed(text, begin, monkeypatch):
    monkeypatch.setattr(time, "time_ns", lambda: 1000 * 10**9)
    assert begin_at("--from", text) == begin


def test_an_unknown_start_position_is_rejected():
    with pytest.raises(ClusterError, match="expected beginning, end"):
        begin_at("--from", "yesterday")
