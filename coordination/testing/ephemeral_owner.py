"""A client process that owns an ephemeral znode, for tests of failure detection to kill or pause.

The process reports its session password through an inherited pipe, so that it appears in no command line or file.
"""

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

lazy import trio

import coordination
from coordination.secret import Secret
from coordination.testing.process import Process


class EphemeralOwner(Process):
    """A client process that owns an ephemeral znode. Create it with `start`.

    Attributes:
        session_id: The id of the process's session.
        session_timeout_ms: The session timeout that the server granted.
        password: The password of the session.
    """

    session_id = 0
    session_timeout_ms = 0
    password = Secret(b"")


@contextmanager
def start(connect: str, path: str, *, session_timeout_ms: int, then_timeout_ms: int = 0) -> Iterator[EphemeralOwner]:
    """Start a client process that creates an ephemeral znode, and stop it when the `with` block exits.

    Args:
        connect: A ZooKeeper connect string.
        path: The ephemeral znode to create.
        session_timeout_ms: The session timeout to request when connecting.
        then_timeout_ms: If not 0, the process changes its session timeout to this after creating the znode.

    Yields:
        The `EphemeralOwner`, once the znode exists.

    Raises:
        ServerDied: The process exited, or was not ready in time.
    """
    with tempfile.TemporaryDirectory(prefix="ephemeral-owner-") as scratch:
        command = [sys.executable, "-P", "-m", "coordination.testing.ephemeral_owner", connect, path]
        owner = EphemeralOwner([*command, str(session_timeout_ms), str(then_timeout_ms)], Path(scratch, "output"))
        try:
            session_id, timeout_ms, password = owner.start_until_ready().split()
            owner.session_id, owner.session_timeout_ms = int(session_id), int(timeout_ms)
            owner.password = Secret(bytes.fromhex(password))
            yield owner
        finally:
            owner.stop()


def main(arguments: list[str]) -> None:
    """Run the client process: connect, create the znode, report the session through the pipe, and sleep forever."""
    hosts, path, session_timeout_ms, then_timeout_ms, ready_fd = arguments

    async def live() -> None:
        async with coordination.connect(hosts, session_timeout_ms=int(session_timeout_ms)) as zk:
            await zk.create(path, ephemeral=True)
            if int(then_timeout_ms):
                await zk.set_session_timeout(int(then_timeout_ms))
            password = zk.session_password.reveal().hex()
            os.write(int(ready_fd), f"{zk.session_id} {zk.session_timeout_ms} {password}\n".encode())
            await trio.sleep_forever()

    trio.run(live)


if __name__ == "__main__":
    main(sys.argv[1:])
