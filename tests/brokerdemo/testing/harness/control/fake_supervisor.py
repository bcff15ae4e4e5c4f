"""A replacement for the client of the control socket."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import deepcopy
from typing import Any

import trio

from brokerdemo.common.errors import ClusterError, Code
from tests.brokerdemo.cli.conftest import FAULT, STATUS


class Supervisor:
    """Stands in for the client of the control socket. It has no events, and rejects every request for a change."""

    def __init__(self) -> None:
        self.replies = {"status": deepcopy(STATUS), "events": {"last_seq": 0}, "timeline": FAULT | {"recovered": False}}
        self.replies |= {"agenda": {"work": []}, "obstacle": {"obstacle": None}}
        self.rejected: list[dict[str, Any]] = []

    async def call(self, call: Any, *callback: object) -> Any:
        return await self.reply(call.verb, *callback, **call.arguments)

    async def reply(self, verb: str, *_: object, **arguments: Any) -> Any:
        await trio.lowlevel.checkpoint()
        if verb in self.replies:
            return self.replies[verb]
        self.rejected.append({"verb": verb} | {name: value for name, value in arguments.items() if value is not None})
        raise ClusterError(Code.CONFLICT, "the supervisor objects")

    @asynccontextmanager
    async def request(self, *_: object, **__: object) -> AsyncIterator[Any]:
        with trio.open_memory_channel(0)[1] as no_events:
            yield no_events
