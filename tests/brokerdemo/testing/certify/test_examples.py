"""Runs the examples of docs/services.md, each with a service of its shape."""

import sys
from functools import partial

import pytest

from tests.docs.pages import PAGES, blocks

CONSUMER = """
import io, json, os, signal, sqlite3
from collections import Counter
from confluent_kafka import Consumer, Producer, TopicPartition
import fastavro

stopped, totals, unmatched = [], Counter(), set()
signal.signal(signal.SIGTERM, lambda *_: stopped.append(True))
settings = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 0}
producer = Producer({**settings, "enable.idempotence": True})

def shop(batch):
    for order in batch:
        producer.produce("invoices", b"invoice for " + order.value())

def totals_(batch):
    totals.update(order.key() for order in batch)
    for key in {order.key() for order in batch}:
        producer.produce("totals", totals[key].to_bytes(8), key)

def shipping(batch):
    for record in batch:
        if record.key() in unmatched:
            producer.produce("parcels", b"shipped", record.key())
        unmatched.symmetric_difference_update([record.key()])

def billing(batch):
    for order in batch:
        assert order.value()[:5] == bytes([0, 0, 0, 0, 1])
        invoice = io.BytesIO()
        number = fastavro.schemaless_reader(io.BytesIO(order.value()[5:]), "long")
        fastavro.schemaless_writer(invoice, "bytes", os.urandom(16))
        fastavro.schemaless_writer(invoice, "long", number)
        producer.produce("invoices", bytes([0, 0, 0, 0, 2]) + invoice.getvalue())

def cashier(batch):
    for order in (json.loads(record.value()) for record in batch):
        if order["paid"]:
            producer.produce("invoices", b"billed", headers={"order": str(order["id"])})

def archive(batch):
    with sqlite3.connect("orders.db") as database:
        database.execute("CREATE TABLE IF NOT EXISTS orders (id INTEGER)")
        database.executemany("INSERT INTO orders VALUES (?)", [(int(order.value()),) for order in batch])

handle = globals()[os.path.basename(__file__).replace("totals", "totals_")]
consumer = Consumer({**settings, "group.id": "shop", "auto.offset.reset": "earliest", "enable.auto.commit": False})
positions = {}
consumer.subscribe(["orders", "payments"] if handle is shipping else ["orders"])
while not stopped:
    if batch := [record for record in consumer.consume(100, 0.2) if not record.error()]:
        handle(batch)
        producer.flush()
        positions |= {(record.topic(), record.partition()): record.offset() + 1 for record in batch}
        if not unmatched:  # a crash would lose what only the memory holds
            # Without offsets, an asynchronous commit takes those of the moment at which it is sent.
            consumer.commit(offsets=[TopicPartition(*key, offset) for key, offset in positions.items()])
consumer.close()
"""
API = """
import os, sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "enable.idempotence": True})

class Orders(BaseHTTPRequestHandler):
    def do_POST(self):
        producer.produce("orders", self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(503 if producer.flush(5) else 201)
        self.end_headers()

HTTPServer(("127.0.0.1", int(sys.argv[2])), Orders).serve_forever()
"""
SERVICES = dict.fromkeys(("shop", "totals", "shipping", "billing", "cashier", "archive"), CONSUMER) | {"api": API}
# This file also runs beside the manual of the latest release, which has the examples in certify.md.
PAGE = "certify.md" if "certify.md" in PAGES else "services.md"


def example_for(service):
    """Return the test function of the example that certifies a service."""
    (source,) = (block for block in blocks(PAGE) if f'certify("{service}' in block)
    exec(source, names := {})
    return next(function for name, function in names.items() if name.startswith("test_"))


@pytest.fixture(autouse=True)
def _services(tmp_path, monkeypatch):
    for name, source in SERVICES.items():
        (tmp_path / name).write_text(f"#!{sys.executable}{source}")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.chdir(tmp_path)


def test_each_example_has_a_service():
    assert len({*map(example_for, SERVICES)}) == sum("(certify):" in block for block in blocks(PAGE))


@pytest.mark.processes
@pytest.mark.parametrize(
    ("service", "method"),
    [
        pytest.param("totals", "by the last value of each key", marks=pytest.mark.long),
        ("billing", "by the input's id in the value"),
        pytest.param("cashier", "by id_of", marks=pytest.mark.long),
    ],
)
def test_an_example_passes_a_quick_fault_by_its_method(certify, service, method, capsys):
    example_for(service)(partial(certify, faults="kill_leader", like_kafka=False, within="4s"))
    assert method in capsys.readouterr().out


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("service", SERVICES)
def test_an_example_passes_as_it_is_written(certify, service):
    example_for(service)(certify)
