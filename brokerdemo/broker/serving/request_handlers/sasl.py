"""Handlers for SASL requests on a listener without SASL. `sasl_tls_connection.py` serves them on one that has it.

Kafka counterpart: KafkaApis.handleSaslHandshakeRequest.
"""

from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.sasl import SASL_AUTHENTICATE, SASL_HANDSHAKE, SaslAuthenticateResponse, SaslHandshakeResponse
from brokerdemo.kafka.server_connection import Request


@handles(SASL_HANDSHAKE)
def sasl_handshake(_apis: KafkaApis, _request: Request, pending: PendingResponse) -> None:
    pending.answer(SaslHandshakeResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE, mechanisms=[]))


@handles(SASL_AUTHENTICATE)
def sasl_authenticate(_apis: KafkaApis, _request: Request, pending: PendingResponse) -> None:
    error, reason = ErrorCode.ILLEGAL_SASL_STATE, "this listener does not use SASL"
    pending.answer(SaslAuthenticateResponse(error_code=error, error_message=reason, auth_bytes=b""))
