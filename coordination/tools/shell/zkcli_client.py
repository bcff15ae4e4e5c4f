"""The shell's blocking client, with a method for every operation of ZooKeeper's protocol.

ZooKeeper counterparts: the ZooKeeper and ZooKeeperAdmin classes.

* Paths are validated before they are sent.
* A watch is recorded after the server has accepted it, and before it can fire.
* Paths in arguments, results, events and errors are relative to the chroot of the connect string.
"""

from collections.abc import Sequence

from coordination import paths
from coordination.errors import KeeperError, LocalProtocolError, NoNodeError, NoWatcherError
from coordination.tools.shell.zkcli_session import Event, PendingRequest, Session
from coordination.wire import opcodes, replies, requests
from coordination.wire.client_connection import Reply
from coordination.wire.opcodes import ANY_VERSION
from coordination.wire.records import OPEN_ACL, Acl, Stat

CONFIG_PATH = "/zookeeper/config"


class LocalPathError(LocalProtocolError):
    """A string is not a valid znode path."""


def check_path(path: str, sequential: bool = False) -> str:
    """Return `path` unchanged. Raise LocalPathError if it is not a valid znode path."""
    reason = paths.why_invalid(path + "1" if sequential else path)
    if reason:
        raise LocalPathError(reason)
    return path


class Client(Session):
    """A blocking ZooKeeper client. Call `start` first; leaving its `with` block closes the session."""

    # --- reading

    def exists(self, path: str, watch: bool = False) -> Stat | None:
        request = requests.Exists(0, self._checked(path), watch)
        try:
            return self._call(request, path, "exist" if watch else "").decode(replies.stat)
        except NoNodeError:
            return None

    def get(self, path: str, watch: bool = False) -> tuple[bytes | None, Stat]:
        request = requests.GetData(0, self._checked(path), watch)
        return self._call(request, path, "data" if watch else "").decode(replies.data)

    def children(self, path: str, watch: bool = False) -> tuple[list[str], Stat]:
        """Return the children's names, in the server's order, and the znode's Stat (getChildren2)."""
        request = requests.GetChildren2(0, self._checked(path), watch)
        return self._call(request, path, "child" if watch else "").decode(replies.children_and_stat)

    def child_names(self, path: str) -> list[str]:
        """Return the children's names without a Stat (getChildren)."""
        return self.names_of(self.submit_children(path))

    def submit_children(self, path: str, watch: bool = False) -> PendingRequest:
        """Send getChildren without waiting. `names_of` waits for the result."""
        return self.submit(requests.GetChildren(0, self._checked(path), watch), path, "child" if watch else "")

    def names_of(self, pending: PendingRequest) -> list[str]:
        """Wait for the reply to `submit_children` and return the child names."""
        return pending.wait().decode(replies.children)

    def get_acl(self, path: str) -> tuple[tuple[Acl, ...], Stat]:
        return self._call(requests.GetAcl(0, self._checked(path)), path).decode(replies.acl)

    def get_config(self, watch: bool = False) -> tuple[bytes | None, Stat]:
        """Return the ensemble's configuration and its Stat. The chroot does not apply to this znode."""
        request = requests.GetData(0, CONFIG_PATH, watch)
        return self._call(request, CONFIG_PATH, "data" if watch else "").decode(replies.data)

    def ephemerals(self, prefix: str = "/") -> list[str]:
        """Return the paths of this session's ephemeral znodes under `prefix`."""
        server_paths = self._call(requests.GetEphemerals(0, self._checked(prefix)), prefix).decode(replies.children)
        return [self.connect_string.client_path(each) for each in server_paths]

    def all_children_number(self, path: str) -> int:
        return self._call(requests.GetAllChildrenNumber(0, self._checked(path)), path).decode(replies.number)

    def who_am_i(self) -> list[tuple[str, str]]:
        return self._call(requests.WhoAmI(0), "").decode(replies.identities)

    # --- writing

    def create(
        self, path: str, value: bytes | None, acl: tuple[Acl, ...] = OPEN_ACL, flags: int = 0, ttl_ms: int | None = None
    ) -> tuple[str, Stat]:
        """Create a znode and return its path and Stat. `flags` is the create mode, such as `opcodes.EPHEMERAL`."""
        check_path(path, flags in opcodes.SEQUENTIAL_FLAGS)
        server_path = self.connect_string.server_path(path)
        request: requests.Create | requests.CreateTtl
        if ttl_ms is not None:
            request = requests.CreateTtl(0, server_path, value, acl, flags, ttl_ms)
        else:
            opcode = opcodes.CREATE_CONTAINER if flags == opcodes.CONTAINER else opcodes.CREATE2
            request = requests.Create(0, opcode, server_path, value, acl, flags)
        created, stat = self._call(request, path).decode(replies.path_and_stat)
        return self.connect_string.client_path(created), stat

    def set(self, path: str, value: bytes | None, version: int = ANY_VERSION) -> Stat:
        return self._call(requests.SetData(0, self._checked(path), value, version), path).decode(replies.stat)

    def delete(self, path: str, version: int = ANY_VERSION) -> None:
        self._call(requests.Delete(0, self._checked(path), version), path)

    def set_acl(self, path: str, acl: tuple[Acl, ...], version: int = ANY_VERSION) -> Stat:
        return self._call(requests.SetAcl(0, self._checked(path), acl, version), path).decode(replies.stat)

    def submit_multi(self, operations: Sequence[requests.WriteOperation]) -> PendingRequest:
        """Send a multi without waiting for the reply.

        Decode the reply with `replies.multi`. A KeeperError among the results marks the operation that failed.
        """
        for each in operations:
            each.path = self._checked(each.path)
        return self.submit(requests.Multi(0, list(operations)))

    def sync(self, path: str) -> None:
        """Wait until this server has applied every write that was acknowledged before the call."""
        self._call(requests.Sync(0, self._checked(path)), path).decode(replies.path)

    def reconfigure(
        self, joining: str | None, leaving: str | None, members: str | None, from_version: int = ANY_VERSION
    ) -> tuple[bytes | None, Stat]:
        return self._call(requests.Reconfig(0, joining, leaving, members, from_version), "").decode(replies.data)

    # --- watches

    def add_watch(self, path: str, recursive: bool) -> None:
        mode = opcodes.MODE_PERSISTENT_RECURSIVE if recursive else opcodes.MODE_PERSISTENT
        request = requests.AddWatch(0, self._checked(path), mode)
        self._call(request, path, "persistent_recursive" if recursive else "persistent")

    def remove_watches(self, path: str, kind: int = opcodes.WATCHES_ANY, local: bool = False) -> None:
        """Remove this session's watches on `path`.

        With `local`, forget them even if the request to the server fails.
        """
        server_path = self._checked(path)
        try:
            self._call(requests.RemoveWatches(0, server_path, kind), path)
        except KeeperError:
            if not local:
                raise
        removed = self.watches.remove(server_path, kind)
        for event in removed:
            self.emit(Event(event, "SyncConnected", server_path))
        if not removed:
            raise NoWatcherError(path)

    # --- internals

    def _checked(self, path: str) -> str:
        return self.connect_string.server_path(check_path(path))

    def _call(self, request: requests.Request, path: str, watch: str = "") -> Reply:
        return self.submit(request, path, watch).wait()
