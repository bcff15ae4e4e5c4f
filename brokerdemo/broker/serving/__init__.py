"""Serving Kafka's protocol: listeners, connections, request handlers and request faults.

Start with `connection.py`, which reads a request and passes it to its function in `request_handlers/`. The handlers
share `kafka_apis.py`. `request_interceptor.py` injects request faults, and `request_log.py` records what clients did.
"""
