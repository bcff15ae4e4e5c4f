"""The lines that explain a failed run."""

import pytest

from brokerdemo.explore.failure_details import _change, _named
from brokerdemo.judge.matching import TopicRecord


def invoice(rate=b"1.25", at=b"1700000000.25", key=b"anna", total=b"7", note=b"x" * 40):
    value = b'{"note": "%b", "at": %b, "rate": %b}' % (note, at, rate)
    return TopicRecord("invoices", 0, 3, key, value, (("total", total),))


@pytest.mark.parametrize(
    ("record", "clean", "text"),
    [
        (invoice(b"null", b"1700000009.5"), invoice(), 'is ... "rate": null}, not ... "rate": 1.25}'),
        (invoice(b"0", note=b""), invoice(note=b""), 'not {"note": "", "at": 1700000000.25, "rate": 1.25}'),
        (invoice(b"0", key=b"a" * 32), invoice(key=b"b" * 32), 'not ... "rate": 1.25}'),
        (invoice(key=None), invoice(), "offset 3 should have the key 'anna'"),
        (invoice(), invoice(key=None), "should have no key"),
        (invoice(total=b"9"), invoice(), "has the headers {'total': b'9'}, not {'total': b'7'}"),
    ],
)
def test_a_wrong_record_is_shown_where_it_differs(record, clean, text):
    assert _change(record, clean).endswith(text)


def test_a_lost_record_is_shown_with_its_key_and_its_value():
    assert _named([TopicRecord("orders", 0, 3, b"anna", b"100004")]) == "orders/0 offset 3 key 'anna' (100004)"
