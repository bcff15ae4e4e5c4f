"""The hints that follow the shell's errors.

A hint's command must work when it is typed. So a hint first reads the znodes that it names, and outside an interactive
shell its command begins with the program.
"""

import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from coordination import errors, paths
from coordination.connect_string import ConnectString
from coordination.errors import KeeperError
from coordination.tools.shell.zkcli_client import CONFIG_PATH, Client
from coordination.tree import quotas
from coordination.wire.records import java_hex

KAFKA_ZNODES = {
    "/controller": "/master",
    "/controller_epoch": "/master_epoch",
    "/brokers/ids": "/workers",
    "/brokers/topics": "/topics",
    "/brokers": "/workers",
    "/cluster/id": "/cluster_id",
    "/cluster": "/cluster_id",
    "/config/brokers/<default>": "/config/cluster",
    "/latest_producer_id_block": "/producer_ids",
}
"""The znodes of a brokerdemo cluster, by their paths in Apache Kafka. A path precedes its ancestors."""
_MARK_OF_BROKERS = KAFKA_ZNODES["/controller_epoch"]

_FIXED: dict[type[KeeperError], str] = {
    errors.NoChildrenForEphemeralsError: "create it under a znode that is not ephemeral",
    errors.InvalidACLError: "an ACL is SCHEME:ID:PERMS,... such as world:anyone:cdrwa or auth::cdrwa (after addauth)",
    errors.NoWatcherError: "removewatches only removes watches that this session has set",
    errors.UnimplementedError: "TTL znodes need extendedTypesEnabled=true, and reconfig needs an ensemble",
    errors.ReconfigDisabledError: "reconfig needs an ensemble with reconfigEnabled=true in each member's zoo.cfg",
    errors.NotReadOnlyCallError: "this server has no quorum and is read-only",
    errors.ThrottledOpError: "it was not executed; try again",
}


def quoted(word: str) -> str:
    """Quote a word of a hint, so that a POSIX shell and, where it can, zkCli's simpler parser read one word."""
    return f'"{word}"' if "'" in word and not re.search(r'["$`\\!]', word) else shlex.quote(word)


def for_lost_connection(error: KeeperError, where: ConnectString) -> str:
    """Return the hint for a server that does not answer."""
    why = error.args[0].removesuffix(f": {error.path}") if error.path else error.args[0]
    return f"{why}. Is the server up? coordination 4lw srvr {quoted(where.hosts)}"


@dataclass(frozen=True, slots=True)
class Hints:
    """The hints for the commands of one session."""

    client: Client
    program: str = ""
    """What the user has typed before a single command, such as `coordination cli -c 2182`. Empty inside a shell."""

    def command(self, *words: str) -> str:
        """Return a command of the shell as the user has to type it."""
        return f"{self.program} {' '.join(map(quoted, words))}".lstrip()

    def for_error(self, error: KeeperError, command: Sequence[str]) -> str:
        """Return the hint for a command that has failed, or an empty string."""
        path, verb = error.path, command[0]
        match error:
            case errors.NoNodeError() if path:
                return self.create_first(paths.parent_of(path)) if verb == "create" else self._missing(path, command)
            case errors.NodeExistsError():
                return self._holder(path) or f"change its value: {self.command('set', path, 'DATA')}"
            case errors.NotEmptyError():
                return f"delete it with its descendants: {self.command('deleteall', path)}"
            case errors.BadVersionError() if verb == "reconfig":
                return f"show the current version (hexadecimal): {self.command('config')}"
            case errors.BadVersionError():
                return f"check {'aclVersion' if verb == 'setAcl' else 'dataVersion'}: {self.command('stat', path)}"
            case errors.NoAuthError():
                return self._permission(path, verb)
            case errors.QuotaExceededError():
                return self.quota_of(path)
            case errors.AuthFailedError():
                return f"the server rejected the credentials and closed the connection; {self._again()}"
            case errors.SessionExpiredError():
                return f"the session expired and its ephemeral znodes are gone; {self._again()}"
            case errors.ConnectionLossError() | errors.OperationTimeoutError():
                return for_lost_connection(error, self.client.connect_string)
        return _FIXED.get(type(error), "")

    def create_first(self, path: str) -> str:
        """Return how to begin creating a missing znode, whose ancestors may be missing too."""
        existing = self._nearest_existing(path)
        if existing is None:
            return self._missing_chroot()
        if self._owner(existing):
            return f"{existing} is ephemeral, so it cannot have children"
        first = paths.join(existing, path.removeprefix(existing).lstrip("/").partition("/")[0])
        return f"create {first} first: {self.command('create', first)}"

    def quota_of(self, path: str) -> str:
        """Return how to list the quota that applies to a znode, or an empty string if there is none."""
        limited = next((each for each in _lineage(path) if each != "/" and self.exists(quotas.limits_path(each))), None)
        return "" if limited is None else f"show the limits of {limited}: {self.command('listquota', limited)}"

    def exists(self, path: str) -> bool:
        """Return False only if the server says that the znode does not exist."""
        try:
            return self.client.exists(path) is not None
        except KeeperError:
            return True

    def _missing(self, path: str, command: Sequence[str]) -> str:
        of_kafka = next((known for known in KAFKA_ZNODES if paths.is_under(path, known)), None)
        translation = ""
        if of_kafka is not None and not self.exists(of_kafka) and self.exists(_MARK_OF_BROKERS):
            translation = f"Kafka's {of_kafka} is {KAFKA_ZNODES[of_kafka]} here"
            ours = KAFKA_ZNODES[of_kafka] + path.removeprefix(of_kafka)
            if self.exists(ours):
                return f"{translation}: {self.command(*(ours if word == path else word for word in command))}"
            path, translation = ours, f"{translation}; "
        existing = self._nearest_existing(path)
        if existing is None:
            return self._missing_chroot()
        return f"{translation}list what exists: {self.command('ls', existing)}"

    def _missing_chroot(self) -> str:
        hosts, chroot = quoted(self.client.connect_string.hosts), quoted(self.client.connect_string.chroot)
        return f"the chroot does not exist; create it: coordination cli -c {hosts} create {chroot}"

    def _holder(self, path: str) -> str:
        """Say who holds an ephemeral znode. Return an empty string for any other."""
        if not (session_id := self._owner(path)):
            return ""
        holder = f"session {java_hex(session_id)}"
        if session_id == self.client.session_id:
            holder = "this session"
        elif (broker := self._broker_of(path)) is not None:
            holder = f"broker {broker} ({holder})"
        return f"{holder} holds this ephemeral znode until its session ends; show it: {self.command('get', '-s', path)}"

    def _broker_of(self, path: str) -> str | None:
        """Return the id of the brokerdemo broker that has the session of an ephemeral znode, or None."""
        with suppress(KeeperError):
            workers = KAFKA_ZNODES["/brokers/ids"]
            for name in self.client.child_names(workers) if self.exists(_MARK_OF_BROKERS) else ():
                if self._owner(paths.join(workers, name)) == self._owner(path):
                    return name
        return None

    def _permission(self, path: str, verb: str) -> str:
        credential = "digest:USER:PASSWORD"
        log_in = f"{self.program} --auth {credential} {verb} ..." if self.program else "addauth digest USER:PASSWORD"
        if verb == "reconfig":
            path = CONFIG_PATH
        elif verb in ("create", "delete"):  # these need a permission of the parent
            path = paths.parent_of(path)
        with suppress(errors.CoordinationError):
            self.client.get_acl(path)
            return f"show the ACL: {self.command('getAcl', path)}    authenticate: {log_in}"
        return f"authenticate: {log_in}"

    def _again(self) -> str:
        return "run the command again" if self.program else "start a new session: connect"

    def _nearest_existing(self, path: str) -> str | None:
        return next(filter(self.exists, _lineage(path)), None)

    def _owner(self, path: str) -> int:
        """Return the session of an ephemeral znode, and 0 for any other or if it cannot be read."""
        with suppress(KeeperError):
            if (stat := self.client.exists(path)) is not None:
                return stat.ephemeral_owner
        return 0


def _lineage(path: str) -> Iterator[str]:
    """Yield a path, and then its ancestors up to the root."""
    while path != "/":
        yield path
        path = paths.parent_of(path)
    yield path
