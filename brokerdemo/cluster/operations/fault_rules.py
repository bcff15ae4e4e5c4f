"""The requests `on`, which arms a request fault, and `strikes`, which waits until it has been triggered."""

import os

import trio

from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.replies import ActiveFault, FaultsReply
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka.request_faults import AUTHENTICATE, Point, Rule


async def on(context: ClusterContext, request: Request) -> ActiveFault:
    """Arm a request fault."""
    try:
        point = Point.parse(request.text("at"))
        rule = Rule(point, request.text("group", ""), request.text("client", ""), request.whole("times", 1))
    except ValueError as error:
        raise ClusterError(Code.USAGE, str(error), "", "brokerdemo on --help") from None
    if point.request == AUTHENTICATE and not context.options.sasl:
        why = "the cluster was started without sasl, so no client authenticates"
        do = 'brokerdemo up --sasl alice:secret, or sasl="alice:secret" in the marker or in @scenario'
        raise ClusterError(Code.USAGE, f"no fault can strike {AUTHENTICATE}", why, do)
    pid = request.whole("pid", least=2, most=(1 << 31) - 1)
    if pid is not None:
        try:
            os.kill(pid, 0)
        except OSError as error:
            what = f"process {pid} cannot be killed"
            raise ClusterError(Code.NOT_FOUND, what, str(error.strerror), "start the client first") from None
    return await context.request_faults.arm(rule, pid)


async def strikes(context: ClusterContext, request: Request) -> FaultsReply:
    """Wait until a rule has been triggered `at_least` times, and return its fault reports; none after a timeout."""
    with trio.move_on_after(request.ms("within_ms") / 1000):
        return {
            "faults": await context.request_faults.completed_faults(request.text("rule"), request.whole("at_least", 0))
        }
    return {"faults": []}
