"""The services of `bench.like_kafka`. Each copies orders to its own output topic, and exits when it gives up.

    python -m bench.relays.services NAME BOOTSTRAP GROUP_OR_TRANSACTIONAL_ID
    java Services NAME BOOTSTRAP GROUP_OR_TRANSACTIONAL_ID

A service reads its orders from the topic NAME-in or, like an HTTP handler, from its standard input. It writes them to
NAME-out. Settings that a service does not mention have the client's defaults.
"""
