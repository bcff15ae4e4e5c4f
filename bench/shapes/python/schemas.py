"""Serializes orders and invoices as Avro with a schema registry's framing: a zero byte, the schema id, and the data.

As a command, it converts one order on stdin from JSON to that format.
"""

import io
import json
import struct
import sys

import fastavro

ORDER, INVOICE = 1, 2
_HEADER = struct.Struct(">bI")


def _record(name: str, **fields: object) -> object:
    listed = [{"name": field, "type": kind} for field, kind in fields.items()]
    return fastavro.parse_schema({"type": "record", "name": name, "fields": listed})


_REGISTRY = {
    ORDER: _record("Order", id="long", customer="string", cents="int"),
    INVOICE: _record("Invoice", order_id="long", customer="string", total_cents="int", issued_at_ms="long"),
}


def serialize(schema_id: int, record: dict) -> bytes:
    data = io.BytesIO()
    fastavro.schemaless_writer(data, _REGISTRY[schema_id], record)
    return _HEADER.pack(0, schema_id) + data.getvalue()


def deserialize(value: bytes) -> dict:
    magic, schema_id = _HEADER.unpack_from(value)
    if magic != 0:
        raise ValueError(f"unknown magic byte {magic}")
    return fastavro.schemaless_reader(io.BytesIO(value[_HEADER.size :]), _REGISTRY[schema_id])


if __name__ == "__main__":
    sys.stdout.buffer.write(serialize(ORDER, json.load(sys.stdin)))
