"""`Operations`, the base of the classes whose methods serve the requests of the control socket."""

from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket.server import Request


class Operations:
    """The cluster, and the request that is being served. Each request gets an instance of its own."""

    def __init__(self, context: ClusterContext, request: Request) -> None:
        self.context = context
        self.log = context.log
        self.request = request
