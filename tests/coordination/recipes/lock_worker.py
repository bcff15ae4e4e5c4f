"""A process that takes a lock in a loop, and writes `enter NAME TOKEN` and `leave NAME` to an inherited pipe."""

import os
import sys

import trio

import coordination
from coordination.recipes import Lock

WORK_S = 0.02


async def main(hosts: str, path: str, name: str, pipe: str) -> None:
    async with coordination.connect(hosts, session_timeout_ms=4000) as zk:
        while True:
            try:
                async with Lock(zk, path) as lock:
                    os.write(int(pipe), f"enter {name} {lock.fencing_token}\n".encode())
                    await trio.sleep(WORK_S)
                    os.write(int(pipe), f"leave {name}\n".encode())
            except coordination.SessionExpiredError:
                os.write(int(pipe), f"lost {name}\n".encode())
                await zk.ensure_session()


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
