"""Handlers for SASL requests on a listener without SASL. `sasl_tls_connection.py` serves them on one that has it.

Kafka counterpart: KafkaApis.handleSaslHandshakeRequest.
"""

from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.sasl import SASL_AUTHENTICATE, SASL_HANDSHAKE
from brokerdemo.kafka.server_connection import Request


@handles(SASL_HANDSHAKE, SASL_AUTHENTICATE)
def sasl(_apis: KafkaApis, request: Request, pending: PendingResponse) -> None:
    pending.answer(request.rejected(ErrorCode.ILLEGAL_SASL_STATE, "this listener does not use SASL"))
