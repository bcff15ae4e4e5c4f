"""A correct program passes the comparison whatever random ids and timestamps its records have.

`HISTORIES=0:1000` compares that many runs for each form of value and each layout of record.
"""

import base64
import json
import os
import random
import string
import uuid
from datetime import UTC, datetime
from email.utils import format_datetime

import pytest

from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reference import Reference

SEEDS = range(*map(int, os.environ.get("HISTORIES", "0:1").split(":")))
ORDERS = [TopicRecord("orders", 0, offset, None, b"%d" % (100_001 + offset)) for offset in range(12)]


def hexadecimal(digits):
    return lambda rng, now: f"{rng.getrandbits(4 * digits):0{digits}x}"


def from_alphabet(alphabet, length):
    return lambda rng, now: "".join(rng.choices(alphabet, k=length))


FORMS = {
    **{f"hex {digits}": hexadecimal(digits) for digits in (8, 12, 16, 32)},
    "upper-case hex": lambda rng, now: f"{rng.getrandbits(64):016X}",
    "hex without padding": lambda rng, now: f"{rng.getrandbits(48):x}",
    "uuid": lambda rng, now: str(uuid.UUID(int=rng.getrandbits(128), version=4)),
    "uuid 7": lambda rng, now: str(uuid.UUID(int=int(now.timestamp() * 1000) << 80 | rng.getrandbits(80))),
    "object id": lambda rng, now: f"{int(now.timestamp()):08x}{rng.getrandbits(64):016x}",
    "snowflake": lambda rng, now: str(int(now.timestamp() * 1000) << 22 | rng.getrandbits(22)),
    "number": lambda rng, now: str(rng.randrange(10**11)),
    "signed long": lambda rng, now: str(rng.getrandbits(64) - 2**63),
    "fraction": lambda rng, now: str(rng.random()),
    "ulid": from_alphabet("0123456789ABCDEFGHJKMNPQRSTVWXYZ", 26),
    "nanoid": from_alphabet(string.ascii_letters + string.digits + "_-", 21),
    "base 36": from_alphabet(string.ascii_lowercase + string.digits, 9),
    "base 64": lambda rng, now: base64.b64encode(rng.randbytes(16)).decode(),
    "seconds": lambda rng, now: str(int(now.timestamp())),
    "seconds with a fraction": lambda rng, now: str(now.timestamp()),
    "milliseconds": lambda rng, now: str(int(now.timestamp() * 1000)),
    "nanoseconds": lambda rng, now: str(int(now.timestamp() * 1e9)),
    "iso": lambda rng, now: now.isoformat(),
    "iso with a space": lambda rng, now: str(now.replace(tzinfo=None)),
    "iso without trailing zeros": lambda rng, now: f"{now:%FT%T.%f}"[:-3].rstrip("0").rstrip(".") + "Z",
    "compact": lambda rng, now: f"{now:%Y%m%dT%H%M%SZ}",
    "log line": lambda rng, now: f"{now:%F %T},{now.microsecond // 1000:03}",
    "http date": lambda rng, now: format_datetime(now),
    "time and id": lambda rng, now: f"{int(now.timestamp() * 1000)}-{rng.getrandbits(32):08x}",
}
LAYOUTS = {
    "field": lambda order, value: (None, json.dumps({"order": order, "id": value})),
    "prefix": lambda order, value: (None, json.dumps({"id": f"inv_{value}", "order": order, "total": order % 7})),
    "joined": lambda order, value: (None, json.dumps({"order": order, "id": f"{order}/{value}"})),
    "text": lambda order, value: (None, f"invoice inv-{value} for order {order} is paid"),
    "key": lambda order, value: (f"inv:{value}".encode(), json.dumps({"order": order})),
    "untied": lambda order, value: (None, json.dumps({"id": f"inv_{value}", "total": 3 * order})),
}


def run_of(form, layout, rng, start_s):
    records = []
    for offset, order in enumerate(ORDERS):
        now = datetime.fromtimestamp(start_s + offset * 0.1 + rng.random() / 10, UTC)
        key, value = layout(int(order.value), form(rng, now))
        records.append(TopicRecord("invoices", 0, offset, key, value.encode()))
    return records


def is_failed(difference):
    return bool(difference.missing or difference.changed or difference.unexpected or difference.doubt)


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("form", FORMS)
def test_generated_values_are_no_difference_and_hide_no_loss(form, layout):
    for seed in SEEDS:
        rng, start_s = random.Random(f"{seed} {form} {layout}"), 1_800_000_000
        first, second, *others = (run_of(FORMS[form], LAYOUTS[layout], rng, start_s + 2 * n) for n in range(7))
        reference = Reference("invoices", ORDERS, [first, second], None, has_check=False)
        assert [run for run in others if is_failed(reference.compare(run))] == []
        assert reference.compare(others[0][1:]).missing


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize(
    ("form", "rare"),
    [
        ("hex 16", "1234567890abcdef"),
        ("hex 16", "1234567890123456"),
        ("uuid", "12345678-1234-4234-8234-1234567890ab"),
        ("hex without padding", "3fa85f64a"),
        ("snowflake", "98765432"),
        ("seconds with a fraction", "1800000009.0"),
        ("iso", "2027-01-15T08:00:09+00:00"),
    ],
)
def test_a_rare_value_of_a_form_is_no_difference(form, rare, layout):
    rng, usual = random.Random(0), FORMS["hex 12" if "padding" in form else form]
    samples = [run_of(usual, LAYOUTS[layout], rng, 1_800_000_000 + 2 * n) for n in range(2)]
    reference = Reference("invoices", ORDERS, samples, None, has_check=False)
    assert not is_failed(reference.compare(run_of(lambda *_: rare, LAYOUTS[layout], rng, 0)))


@pytest.mark.parametrize("wrong", ["inv_", "inv_None", "inv_0", "err_3fa85f64a717b562"])
def test_what_is_not_an_id_is_still_wrong(wrong):
    rng, layout = random.Random(0), LAYOUTS["field"]
    samples = [run_of(lambda *args: "inv_" + FORMS["hex 16"](*args), layout, rng, 0) for _ in range(2)]
    reference = Reference("invoices", ORDERS, samples, None, has_check=False)
    assert len(reference.compare(run_of(lambda *_: wrong, layout, rng, 0)).changed) == len(ORDERS)
