"""Counts with their nouns."""

from brokerdemo.common.plurals import noun_for, plural


def test_only_a_count_of_one_takes_the_singular():
    assert [plural(count, "record") for count in (0, 1, 2)] == ["0 records", "1 record", "2 records"]
    assert [plural(count, "retry", "retries") for count in (1, 2)] == ["1 retry", "2 retries"]
    assert [noun_for(count, "broker") for count in (1, 2)] == ["broker", "brokers"]
