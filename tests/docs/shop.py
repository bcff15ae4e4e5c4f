"""The source of a correct service that turns orders into invoices. Its second argument is the bootstrap servers."""

SHOP = """
import signal, sys
from confluent_kafka import Consumer, Producer

stopped = []
signal.signal(signal.SIGTERM, lambda *_: stopped.append(True))
settings = {"bootstrap.servers": sys.argv[2], "log_level": 0}
producer = Producer({**settings, "enable.idempotence": True})
group = {"group.id": "shop", "session.timeout.ms": 15_000}  # its restart after a crash waits that long
consumer = Consumer({**settings, **group, "auto.offset.reset": "earliest", "enable.auto.commit": False})
consumer.subscribe(["orders"])
while not stopped:
    if (order := consumer.poll(0.1)) is not None and order.error() is None:
        errors = []
        producer.produce("invoices", b"invoice for " + order.value(), on_delivery=lambda error, _: errors.append(error))
        producer.flush()
        assert errors == [None], errors
        consumer.commit(order)
consumer.close()
"""
