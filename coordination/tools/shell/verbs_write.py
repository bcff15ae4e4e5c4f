"""The shell's write verbs: create, set, delete, deleteall, setAcl and reconfig.

ZooKeeper counterparts: CreateCommand, SetCommand, DeleteCommand, DeleteAllCommand, SetAclCommand, ReconfigCommand.

deleteall deletes children before parents, in multis of at most -b operations, with several multis in flight. It stops
at the first error and names the znode that failed.
"""

import base64
import binascii
import re
from collections import deque
from collections.abc import Iterator

from coordination.errors import KeeperError, NoNodeError, RuntimeInconsistencyError
from coordination.paths import join
from coordination.text_files import TextFileError, read_settings
from coordination.tools.shell import zkcli_texts
from coordination.tools.shell.verb import Call, Options, Verb, VerbError, as_given
from coordination.tools.shell.verbs_read import READS_IN_FLIGHT_MAX, walk
from coordination.tools.shell.zkcli_client import Client, check_path
from coordination.tools.shell.zkcli_session import PendingRequest
from coordination.tree.znode import TTL_MS_MAX
from coordination.wire import opcodes, replies
from coordination.wire.records import OPEN_ACL, Acl
from coordination.wire.requests import Delete
lazy from coordination.properties import lines_of, parse_properties

_BATCH = 1000
_BATCH_BYTES_MAX = 256 << 10  # below any server's jute.maxbuffer
_BATCHES_IN_FLIGHT_MAX = 10


def _create(call: Call) -> None:
    ephemeral, sequential, container = call.has("e"), call.has("s"), call.has("c")
    if container and (ephemeral or sequential):
        raise VerbError("-c cannot be combined with -s or -e. Containers cannot be ephemeral or sequential.")
    ttl_ms = call.integer("t", 0, "-t argument must be a long value", bits=64) if call.has("t") else None
    if ttl_ms is not None:
        if ephemeral:
            raise VerbError("TTLs cannot be used with Ephemeral znodes")
        if container:
            raise VerbError("TTLs cannot be used with Container znodes")
        if not 0 < ttl_ms <= TTL_MS_MAX:
            raise VerbError(f"ttl must be positive and cannot be larger than: {TTL_MS_MAX}")
    if container:
        flags = opcodes.CONTAINER
    elif ttl_ms is not None:
        flags = opcodes.PERSISTENT_SEQUENTIAL_WITH_TTL if sequential else opcodes.PERSISTENT_WITH_TTL
    else:
        flags = (opcodes.EPHEMERAL if ephemeral else 0) | (opcodes.PERSISTENT_SEQUENTIAL if sequential else 0)
    value, acl_text = call.argument(1), call.argument(2)
    acl = OPEN_ACL if acl_text is None else _acl(call, acl_text)
    data = None if value is None else as_given(value)
    created, stat = call.client.create(call.path, data, acl, flags, ttl_ms)
    call.out.put(path=created, stat=zkcli_texts.stat_json(stat))
    if not call.out.as_json:
        call.out.note(f"Created {created}")


def _acl(call: Call, text: str) -> tuple[Acl, ...]:
    acl, complaints = zkcli_texts.parse_acl(text)
    if complaints:
        raise VerbError("\n".join(complaints))
    return acl


def _set(call: Call) -> None:
    text = call.words.args[1]
    if call.has("b"):
        try:
            data = base64.b64decode(text, validate=True)
        except binascii.Error as error:
            raise VerbError(f"the data of -b is not base64: {error}") from None
    else:
        data = as_given(text)
    stat = call.client.set(call.path, data, call.integer("v", opcodes.ANY_VERSION, "-v argument must be an int value"))
    call.out.put(path=call.path)
    call.show_stat(stat)


def _delete(call: Call) -> None:
    call.client.delete(call.path, call.integer("v", opcodes.ANY_VERSION, "-v argument must be an int value"))
    call.out.put(path=call.path, deleted=1)


def _delete_all(call: Call) -> None:
    batch = call.integer("b", _BATCH, "-b argument must be an int value")
    check_path(call.path)
    tree = _breadth_first(call)
    deleted = 0
    for error in _delete_tree(call.client, tree, batch if batch > 0 else 1):
        if error is not None:
            raise VerbError(
                "Failed to delete some node(s) in the subtree!",
                zkcli_texts.exit_code(error),
                f"{zkcli_texts.keeper_error(error)}; {deleted} of {len(tree)} znodes were deleted; "
                f"the rest: {call.hints.command('ls', '-R', call.path)}",
            )
        deleted += 1
        call.out.progress(deleted, len(tree), "deleted")
    call.out.put(path=call.path, deleted=deleted)


def _breadth_first(call: Call) -> list[str]:
    client, top = call.client, call.path
    subtree = [top]
    pending: deque[PendingRequest] = deque()
    at = 0  # the index of the first znode whose children have not been requested yet
    for seen, path in enumerate(subtree, 1):  # the loop appends to `subtree`
        while at < len(subtree) and len(pending) < READS_IN_FLIGHT_MAX:
            pending.append(client.submit_children(subtree[at]))
            at += 1
        try:
            names = client.names_of(pending.popleft())
        except NoNodeError:
            if path == top:
                raise
            continue
        subtree.extend(join(path, name) for name in names)
        call.out.progress(seen, len(subtree), "listed")
    return subtree


def _delete_tree(client: Client, tree: list[str], batch: int) -> Iterator[KeeperError | None]:
    """Delete the znodes of `tree` in batches, and yield None for each deleted znode or the error of a failed batch."""
    in_flight: deque[tuple[list[str], PendingRequest]] = deque()
    for paths in _batches(tree, batch):
        if len(in_flight) == _BATCHES_IN_FLIGHT_MAX:
            yield from _results_of(*in_flight.popleft())
        in_flight.append((paths, client.submit_multi([Delete(0, path, opcodes.ANY_VERSION) for path in paths])))
    while in_flight:
        yield from _results_of(*in_flight.popleft())


def _batches(tree: list[str], batch: int) -> Iterator[list[str]]:
    paths: list[str] = []
    size = 0
    for path in reversed(tree):
        paths.append(path)
        size += len(path.encode()) + 24
        if len(paths) == batch or size >= _BATCH_BYTES_MAX:
            yield paths
            paths, size = [], 0
    if paths:
        yield paths


def _results_of(paths: list[str], pending: PendingRequest) -> Iterator[KeeperError | None]:
    try:
        reply = pending.wait()
    except KeeperError as error:
        yield error
        return
    results = reply.decode(replies.multi)
    for path, result in zip(paths, results, strict=True):
        if isinstance(result, KeeperError) and not isinstance(result, RuntimeInconsistencyError):
            result.path = path
            yield result
            return
    yield from [None] * len(paths)


def _set_acl(call: Call) -> None:
    acl = _acl(call, call.words.args[1])
    version = call.integer("v", opcodes.ANY_VERSION, "-v argument must be an int value")
    call.out.put(path=call.path)
    if not call.has("R"):
        call.show_stat(call.client.set_acl(call.path, acl, version))
        return
    changed = 0
    first: KeeperError | None = None
    for path in walk(call.client, call.path):
        try:
            call.client.set_acl(path, acl, version)
            changed += 1
        except KeeperError as error:
            first = first or error
            call.out.note(zkcli_texts.keeper_error(error))
    call.out.put(changed=changed)
    if first is not None:
        raise VerbError("Failed to set the ACL of some node(s) in the subtree!", zkcli_texts.exit_code(first))


def _reconfig(call: Call) -> None:
    options = call.words.options
    whole = "file" in options or "members" in options
    if not whole and "add" not in options and "remove" not in options:
        raise call.usage_error()
    try:
        version = int(options["v"], 16) if "v" in options else -1
        if not -(1 << 63) <= version < 1 << 63:
            raise ValueError
    except ValueError:
        raise VerbError("-v must be followed by a long (configuration version)") from None
    if whole and ("add" in options or "remove" in options):
        raise VerbError(
            "Can't use -file or -members together with -add or -remove (mixing incremental and non-incremental modes "
            "is not allowed)"
        )
    if "file" in options and "members" in options:
        raise VerbError("Can't use -file and -members together (conflicting non-incremental modes)")
    joining, leaving, members = (
        options[name].lower() if name in options else None for name in ("add", "remove", "members")
    )
    if "file" in options:
        members = _members_in(options["file"])
    value, stat = call.client.reconfigure(joining, leaving, members, version)
    text = (value or b"").decode(errors="replace")
    call.out.line(f"Committed new configuration:\n{text}")
    call.out.put(config=text)
    call.show_stat(stat)


def _members_in(name: str) -> str:
    """Read the server, group and weight entries of a dynamic configuration file, and join them with commas."""
    try:
        text = read_settings(name)
    except TextFileError as error:
        raise VerbError(f"Error processing {error}") from None
    members = []
    for key, value in parse_properties(text).items():
        if key.startswith(("server.", "group.", "weight.")):
            members.append(f"{key}={value}")
        elif re.search(r":\d+:\d+(:[a-z]+)?([;|]|$)", value):  # skipping this line would remove its member
            raise VerbError(f"Error processing {name}:{lines_of(text)[key]}: {key} is not of the form server.N")
    if not members:
        raise VerbError(f"Error processing {name}: it has no server.N= line")
    return ",".join(members)


VERBS = (
    Verb(
        "create",
        "[-s] [-e] [-c] [-t ttl] path [data] [acl]",
        _create,
        Options(("e", "s", "c"), ("t",)),
        1,
        optional_arguments=2,
    ),
    Verb(
        "set",
        "path data [-s] [-v version] [-b]",
        _set,
        Options(("s", "b"), ("v",)),
        2,
        (
            " -b         Supply data in base64 format",
            " -s         Print znode stats additionally",
            " -v <arg>   Set with an expected version",
        ),
    ),
    Verb("delete", "[-v version] path", _delete, Options(valued=("v",)), 1),
    Verb("deleteall", "path [-b batch size]", _delete_all, Options(valued=("b",)), 1),
    Verb("setAcl", "[-s] [-v version] [-R] path acl", _set_acl, Options(("s", "R"), ("v",)), 2),
    Verb(
        "reconfig",
        "[-s] [-v version] [[-file path] | [-members serverID=host:port1:port2;port3[,...]*]] | "
        "[-add serverId=host:port1:port2;port3[,...]]* [-remove serverId[,...]*]",
        _reconfig,
        Options(("s",), ("v", "file", "members", "add", "remove")),
    ),
)
