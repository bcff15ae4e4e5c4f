"""What the services have in common."""

import json
import os
import signal
import sys
import threading
import time
import uuid

VARIANT = sys.argv[1]
BOOTSTRAP = os.environ["KAFKA_BOOTSTRAP_SERVERS"]
stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())


def invoice(order: bytes | None) -> bytes:
    """Return the invoice for an order. Only one of its fields is the same when the order is processed again."""
    if VARIANT == "busy":
        time.sleep(0.02)  # half as fast as the feed
    return json.dumps({"id": str(uuid.uuid4()), "at": time.time(), "for": json.loads(order or b"")["id"]}).encode()
