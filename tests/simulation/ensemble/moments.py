"""The moments of the quorum protocol at which faults are aimed: a member has just sent a certain packet."""

from collections import defaultdict

import trio

from coordination.zab import packets
from coordination.zab.learner_handler import COUNTER_MASK
from tests.simulation.system.kernel import kernel
from tests.simulation.system.network import Socket, network

from .service import QUORUM_PORT

NEWLEADER_ACK = "ACK of NEWLEADER"
MOMENTS = (
    *("LEADERINFO", "ACKEPOCH", "DIFF", "TRUNC", "SNAP", NEWLEADER_ACK, "UPTODATE"),
    *("PROPOSAL", "COMMIT", "COMMITANDACTIVATE", "REQUEST", "REVALIDATE"),
)


class Moments:
    """Lets the tasks of the current process wait for a moment."""

    def __init__(self) -> None:
        self._process = kernel.current
        self._waiting: dict[str, list[trio.MemorySendChannel[Socket]]] = defaultdict(list)
        network.send_listeners.append(self._sent)

    async def next(self, moment: str) -> Socket:
        """Wait for the next occurrence of a moment, and return the socket that has sent the packet."""
        send, receive = trio.open_memory_channel[Socket](1)
        self._waiting[moment].append(send)
        return await receive.receive()

    def _sent(self, socket: Socket, data: bytes) -> None:
        if QUORUM_PORT not in (socket.port, socket.remote.port):
            return
        name, zxid = packets.NAMES.get(int.from_bytes(data[:4]), ""), int.from_bytes(data[4:12])
        for send in self._waiting.pop(NEWLEADER_ACK if name == "ACK" and not zxid & COUNTER_MASK else name, ()):
            self._process.call_soon(lambda send=send: send.send_nowait(socket))
