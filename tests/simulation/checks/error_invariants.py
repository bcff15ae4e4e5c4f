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
"""For each request to a coordinator, the names of the transient errors that Kafka can return."""


class ErrorInvariants(Observer):
    """Fails the history if a coordinator's retriable error is not in `TRANSIENT_ERRORS`.

    Such an error crashes a stock client. The simulated clients would just retry.
    """

    def responded(self, broker: BrokerProcess, request: Request, response: Any) -> None:
        expected = TRANSIENT_ERRORS.get(request.api.name)
        if expected is None:
            return
        error = error_of(response)
        if error.retriable and error.name not in expected:
            kernel.fail(f"{broker.name} responded to {request.api.name} with {error.name}, which clients do not expect")
