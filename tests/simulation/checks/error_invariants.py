"""Checks that a coordinator returns no transient error that clients do not expect for the request."""

from typing import Any

from brokerdemo.kafka.request_faults import LEGAL_ERRORS
from brokerdemo.kafka.server_connection import Request
from tests.simulation.clients.client import error_of
from tests.simulation.cluster import BrokerProcess, Observer
from tests.simulation.system.kernel import kernel

TRANSIENT_ERRORS = {
    request: {*legal.before, *legal.after}
    for request, legal in LEGAL_ERRORS.items()
    if "NOT_COORDINATOR" in legal.before
}
"""The transient errors of each request that a coordinator serves."""


class ErrorInvariants(Observer):
    """The simulated clients retry after any retriable error, whereas a stock client fails after an unexpected one."""

    def responded(self, broker: BrokerProcess, request: Request, response: Any) -> None:
        expected = TRANSIENT_ERRORS.get(request.api.name)
        if expected is None:
            return
        error = error_of(response)
        if error.retriable and error.name not in expected:
            kernel.fail(f"{broker.name} responded to {request.api.name} with {error.name}, which clients do not expect")
