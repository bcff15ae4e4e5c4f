"""The requests `on`, which arms a request fault, and `strikes`, which waits until it has been triggered."""

import os

import trio

from brokerdemo.cluster.control_socket.verbs import Ms
from brokerdemo.cluster.operations.base import Operations
from brokerdemo.cluster.replies import ActiveFault, FaultsReply
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.suggestions import suggest
from brokerdemo.kafka.request_faults import AUTHENTICATE, Point, Rule


class RuleRequests(Operations):
    """Arms request faults, and waits for them."""

    async def on(
        self, *, at: str, group: str = "", client: str = "", times: int = 1, pid: int | None = None
    ) -> ActiveFault:
        """Arm a request fault."""
        try:
            point = Point.parse(at)
            rule = Rule(point, group, client, times)
        except ValueError as error:
            raise ClusterError(Code.USAGE, str(error), "", suggest("on", "--help")) from None
        if point.request == AUTHENTICATE and not self.context.options.sasl:
            why = "the cluster was started without sasl, so no client authenticates"
            do = f'{suggest("up", "--sasl", "alice:secret")}, or sasl="alice:secret" in the marker or in @scenario'
            raise ClusterError(Code.USAGE, f"no fault can strike {AUTHENTICATE}", why, do)
        if pid is not None:
            try:
                os.kill(pid, 0)
            except OSError as error:
                what = f"process {pid} cannot be killed"
                raise ClusterError(Code.NOT_FOUND, what, str(error.strerror), "start the client first") from None
        return await self.context.request_faults.arm(rule, pid)

    async def strikes(self, *, rule: str, at_least: int = 0, within_ms: Ms = None) -> FaultsReply:
        """Wait until a rule has been triggered `at_least` times, and return its fault reports; none after a timeout."""
        with trio.move_on_at(self.request.timeout(within_ms).deadline):
            return {"faults": await self.context.request_faults.completed_faults(rule, at_least)}
        return {"faults": []}
