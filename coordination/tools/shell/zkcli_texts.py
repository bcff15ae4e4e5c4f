"""Formats errors, Stats, ACLs, events and hex dumps as zkCli.sh does.

ZooKeeper counterparts: CliWrapperException, StatPrinter, AclParser, WatchedEvent, KeeperException.

The first line of an error is identical to ZooKeeper's, so that scripts that grep for it keep working.
"""

import base64
import time

from coordination import errors
from coordination.errors import KeeperError
from coordination.tools.commands import Exit
from coordination.wire import opcodes
from coordination.wire.records import Acl, Stat, java_hex
lazy from coordination.tools.shell.zkcli_session import Event

# The messages that are followed by the path (source: CliWrapperException).
_MESSAGES: dict[type[KeeperError], str] = {
    errors.NoNodeError: "Node does not exist: ",
    errors.NoChildrenForEphemeralsError: "Ephemerals cannot have children: ",
    errors.NodeExistsError: "Node already exists: ",
    errors.NotEmptyError: "Node not empty: ",
    errors.NotReadOnlyCallError: "Not a read-only call: ",
    errors.InvalidACLError: "Acl is not valid : ",
    errors.NoAuthError: "Insufficient permission : ",
    errors.BadArgumentsError: "Arguments are not valid : ",
    errors.BadVersionError: "version No is not valid : ",
    errors.QuotaExceededError: "Quota has exceeded : ",
}
_MESSAGES_WITHOUT_PATH: dict[type[KeeperError], str] = {
    errors.ReconfigInProcessError: "Another reconfiguration is in progress -- concurrent reconfigs not supported (yet)",
    errors.NewConfigNoQuorumError: "No quorum of new config is connected and up-to-date with the leader of last "
    "commmitted config - try invoking reconfiguration after new servers are connected and synced",
}
# The names of the remaining error codes (source: KeeperException.getCodeMessage).
_CODE_NAMES = {
    -1: "SystemError",
    -2: "RuntimeInconsistency",
    -3: "DataInconsistency",
    -4: "ConnectionLoss",
    -5: "MarshallingError",
    -6: "Unimplemented",
    -7: "OperationTimeout",
    -100: "APIError",
    -112: "Session expired",
    -113: "Invalid callback",
    -114: "InvalidACL",
    -115: "AuthFailed",
    -118: "Session moved",
    -120: "Ephemeral node on local session",
    -121: "No such watcher",
    -123: "Reconfig is disabled",
    -124: "Session closed because client failed to authenticate",
    -127: "Op throttled due to high load",
}


def keeper_error(error: KeeperError) -> str:
    """Return the message that zkCli prints for a KeeperError."""
    kind = type(error)
    if kind in _MESSAGES_WITHOUT_PATH:
        return _MESSAGES_WITHOUT_PATH[kind]
    if kind in _MESSAGES:
        return _MESSAGES[kind] + error.path
    name = _CODE_NAMES.get(error.code, f"Unknown error {error.code}")
    return f"KeeperErrorCode = {name}" + (f" for {error.path}" if error.path else "")


def exit_code(error: KeeperError) -> int:
    if isinstance(error, errors.NoNodeError):
        return Exit.NO_NODE
    if isinstance(error, (errors.ConnectionLossError, errors.OperationTimeoutError, errors.SessionExpiredError)):
        return Exit.NO_ANSWER
    return Exit.REJECTED


def java_date(ms: int) -> str:
    """Format milliseconds since the Unix epoch in the local time zone, as java.util.Date does."""
    try:
        return time.strftime("%a %b %d %H:%M:%S %Z %Y", time.localtime(ms // 1000))
    except OverflowError, OSError, ValueError:
        return f"{ms} ms since 1970"


def stat_json(stat: Stat) -> dict[str, str | int]:
    """Return a Stat as a JSON object with zkCli's field names.

    Zxids and session ids are strings, because many JSON parsers round large numbers. Times are in milliseconds.
    """
    return {
        "cZxid": java_hex(stat.czxid),
        "ctime_ms": stat.ctime_ms,
        "mZxid": java_hex(stat.mzxid),
        "mtime_ms": stat.mtime_ms,
        "pZxid": java_hex(stat.pzxid),
        "cversion": stat.cversion,
        "dataVersion": stat.version,
        "aclVersion": stat.aversion,
        "ephemeralOwner": java_hex(stat.ephemeral_owner),
        "dataLength": stat.data_length,
        "numChildren": stat.num_children,
    }


def stat_lines(stat: Stat) -> str:
    return "\n".join(
        f"{name.removesuffix('_ms')} = {java_date(int(value)) if name.endswith('_ms') else value}"
        for name, value in stat_json(stat).items()
    )


def data_json(value: bytes | None) -> dict[str, object]:
    """Return a znode value as JSON: {"data": ...} if it is UTF-8 or null, and {"data_base64": ...} otherwise."""
    if value is None:
        return {"data": None}
    try:
        return {"data": value.decode()}
    except UnicodeDecodeError:
        return {"data_base64": base64.b64encode(value).decode()}


def acl_lines(acl: tuple[Acl, ...]) -> str:
    # zkCli prints the permissions on a separate line, because the Id record's toString ends with a newline.
    return "\n".join(f"'{each.scheme},'{each.id}\n: {each.letters}" for each in acl)


def acl_json(acl: tuple[Acl, ...]) -> list[dict[str, str]]:
    return [{"scheme": each.scheme, "id": each.id, "perms": each.letters} for each in acl]


def parse_acl(text: str) -> tuple[tuple[Acl, ...], list[str]]:
    """Parse `scheme:id:perms,...`. Return the valid entries, and a warning for each part that was skipped."""
    entries, complaints = [], []
    for part in text.split(","):
        scheme, colon, rest = part.partition(":")
        id_, second, letters = rest.rpartition(":")
        if not (colon and second):
            complaints.append(f"{part} does not have the form scheme:id:perm")
            continue
        perms = 0
        for letter in letters:
            if letter in opcodes.PERM_OF_LETTER:
                perms |= opcodes.PERM_OF_LETTER[letter]
            else:
                complaints.append(f"Unknown perm type: {letter}")
        entries.append(Acl(perms, scheme, id_))
    return tuple(entries), complaints


_EVENT_NAMES = {  # source: Watcher.Event.EventType
    -1: "None",
    1: "NodeCreated",
    2: "NodeDeleted",
    3: "NodeDataChanged",
    4: "NodeChildrenChanged",
    5: "DataWatchRemoved",
    6: "ChildWatchRemoved",
    7: "PersistentWatchRemoved",
}


def event_lines(event: Event) -> str:
    """Return what zkCli prints when a watch fires (source: WatchedEvent.toString)."""
    name = _EVENT_NAMES.get(event.type, str(event.type))
    return f"\nWATCHER::\n\nWatchedEvent state:{event.state} type:{name} path:{event.path or 'null'} zxid: {event.zxid}"


def event_json(event: Event) -> dict[str, object]:
    return {
        "event": _EVENT_NAMES.get(event.type, str(event.type)),
        "state": event.state,
        "path": event.path,
        "zxid": java_hex(event.zxid) if event.zxid >= 0 else None,
    }


def hex_dump(data: bytes) -> str:
    """Format `data` as the hex dump that `get -x` prints."""
    if not data:
        return ""
    rule = "+--------+-------------------------------------------------+----------------+"
    lines = [
        "         +-------------------------------------------------+",
        "         |" + "".join(f"{column:3x}" for column in range(16)) + " |",
        rule,
    ]
    for offset in range(0, len(data), 16):
        row = data[offset : offset + 16]
        shown = "".join(chr(byte) if 0x1F < byte < 0x7F else "." for byte in row)
        lines.append(f"|{offset:08x}|" + "".join(f" {byte:02x}" for byte in row).ljust(48) + f" |{shown:<16}|")
    lines.append(rule)
    return "\n".join(lines)
