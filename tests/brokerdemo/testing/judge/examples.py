"""Inputs, outputs and reference runs for the judge's tests."""

from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reference import Reference


def invoices(numbers):
    return [f"invoice {100 + number}" for number in numbers]


def offsets(records):
    return [record.offset for record in records]


NUMBERS = range(100_001, 100_013)
INPUTS = [TopicRecord("orders", 0, offset, None, b"%d" % number) for offset, number in enumerate(NUMBERS)]


def reference(*samples, inputs=INPUTS, has_check=False, id_field=None):
    return Reference("out", inputs, samples, id_field, has_check=has_check)
