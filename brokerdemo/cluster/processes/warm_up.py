"""Does once in the zygote what each child would otherwise do after its fork, when it first needs the result.

The children work without it, only more slowly: a broker compiled for a fifth of its CPU time in a short run.
"""

import codecs
from typing import Any, Final

import brokerdemo.broker.main
import brokerdemo.broker.serving.request_interceptor
import brokerdemo.cluster.prober.main
import brokerdemo.cluster.supervisor  # noqa: F401 - the modules of the children
from brokerdemo.kafka import api, message_codec
from brokerdemo.kafka.api import fetch, list_offsets, metadata, produce, transactions
from brokerdemo.kafka.client.event_loops import FETCH_BY_NAME
from brokerdemo.version import version

_REQUESTS: Final[list[tuple[api.Api[Any, Any], int]]] = [
    (api.API_VERSIONS, 0),
    (fetch.FETCH, fetch.FETCH.sent_version),
    (fetch.FETCH, FETCH_BY_NAME),
    (list_offsets.LIST_OFFSETS, list_offsets.LIST_OFFSETS.sent_version),
    (metadata.METADATA, metadata.METADATA.sent_version),
    (produce.PRODUCE, produce.PRODUCE.sent_version),
    (transactions.INIT_PRODUCER_ID, transactions.INIT_PRODUCER_ID.sent_version),
]
"""The requests that the followers and the prober send, each with its version."""


def run() -> None:
    """Fill the caches that the children inherit."""
    version()  # it asks git
    codecs.lookup("idna")  # for `getaddrinfo`
    _compile_codecs()
    _compile_constructors()


def _compile_codecs() -> None:
    for request, number in _REQUESTS:
        messages: list[type] = [request.request, request.response]
        for message in messages:
            message_codec.reader(message, number, request.flexible(number))
            message_codec.writer(message, number, request.flexible(number))


def _compile_constructors() -> None:
    for module in (api, fetch, list_offsets, metadata, produce):
        for message in vars(module).values():
            if isinstance(message, type) and hasattr(message, "__fields__"):
                message(**dict.fromkeys(message.__fields__))
