"""Kafka's wire protocol, sans-IO: frames, headers, messages, errors, record batches. `client/` is a client for it.

    server_connection.py, client_connection.py    both ends of a connection: bytes <-> requests and responses
    frames.py                                     size prefixes and headers
    api/                                          the messages of each API
    schema.py                                     how a message is declared
    message_codec.py                              how a declaration becomes the functions that read and write it
    resources.py                                  what a request names, and how it is rejected
    record_batch.py                               the records inside Produce and Fetch
    errors.py                                     error codes
    min_isr.py                                    how many in-sync replicas a write with acks=all needs

Importing this package imports none of them, and a schema is compiled when one of its versions is first used.

The Kafka protocol codec is our own. The typed codec on PyPI, `kio`, raises an error for an unknown tagged field, which
Kafka skips, and encodes 10 times more slowly (`python -m bench.kafka_codec`). The tests compare our schemas with
Kafka's own definitions, and our bytes with those of kio and kafka-python.
"""
