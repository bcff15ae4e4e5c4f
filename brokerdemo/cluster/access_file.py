"""The TOML file with users and ACLs that `up --access` and `config` read, and that `config get --access` prints.

    [users]
    shop = "secret"                # "" stands for the stored password

    [[acls]]
    allow = "User:shop"            # or deny
    operations = ["Read", "Describe"]
    topic = "orders"               # or group, transactional_id, or cluster = true
    prefixed = true                # optional, as is host = "127.0.0.1"

Errors quote no value of the file, because a password may be in the wrong place.
"""

import functools
import ipaddress
import json
import os
import re
import secrets
import tomllib
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from brokerdemo.broker.security.access_values import encode_access
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka.access import CLUSTER_NAME, WILDCARD, Access, Acl, Operation, ScramCredential
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.kafka.resources import ResourceType
from brokerdemo.kafka.sasl import SALT_BYTES, SCRAM, credential_of
from coordination.text_files import TextFileError, read_text

FILE_BYTES_MAX = 4 << 20
_BY_NAME = {operation.title.lower(): operation for operation in Operation}
_RESOURCES = {kind.name.lower(): kind for kind in ResourceType}
_KEYS = ("allow", "deny", "operations", *_RESOURCES, "prefixed", "host")


class AccessFile(NamedTuple):
    passwords: Mapping[str, str]
    acls: frozenset[Acl]


def read(path: str) -> str:
    """Return the text of a valid file. Raise a usage error otherwise."""
    try:
        text = read_text(os.path.expanduser(path), bytes_max=FILE_BYTES_MAX)
        parse(text)
    except ValueError as error:
        what = str(error) if isinstance(error, TextFileError) else f"{path}: {error}"
        raise ClusterError(Code.USAGE, what, "", "correct the file") from None
    return text or "\n"  # an empty text stands for no file


@functools.lru_cache(maxsize=4)  # the options of a start are validated several times
def parse(text: str) -> AccessFile:
    """Return the users and ACLs in a file's text. Raise ValueError if it is invalid."""
    try:
        document = tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        where = f"line {error.lineno}" if isinstance(error, tomllib.TOMLDecodeError) else "it"
        rules = "text needs quotes (single ones if it has a backslash), and a key can be given only once"
        raise ValueError(f"{where} is not valid TOML; {rules}") from None
    users, entries = document.pop("users", {}), document.pop("acls", [])
    if document or not isinstance(users, dict) or not isinstance(entries, list):
        raise ValueError("the file may only have the table [users], and tables [[acls]]")
    for number, (name, password) in enumerate(users.items(), 1):
        if isinstance(password, dict):
            raise ValueError(f"the name of user {number} in [users] has a dot, so it needs quotes")
        if not (name and isinstance(password, str)) or (password and not (name + password).isprintable()):
            raise ValueError(f'user {number} must be written as "NAME" = "PASSWORD", in printable characters')
    acls: set[Acl] = set()
    for number, entry in enumerate(entries, 1):
        try:
            acls.update(acls_of(entry))
        except ValueError as error:
            raise ValueError(f"[[acls]] number {number}: {error}") from None
    return AccessFile(users, frozenset(acls))


def acls_of(entry: Any) -> list[Acl]:
    """Return one ACL for each operation of an entry of `[[acls]]`. Raise ValueError if the entry is invalid."""
    if not isinstance(entry, dict) or entry.keys() - _KEYS:
        raise ValueError(f"the only keys are {', '.join(_KEYS)}")
    permission, resource = _only_key(entry, ("allow", "deny")), _only_key(entry, _RESOURCES)
    principal = entry[permission]
    if not isinstance(principal, str) or not re.fullmatch(r"[A-Z][a-z]\w*:.+", principal):
        raise ValueError('write the principal as "User:NAME", or "User:*" for everyone')
    name, is_prefixed = _pattern(entry, resource)
    kind, is_allowed, host = _RESOURCES[resource], permission == "allow", _host(entry.get("host", WILDCARD))
    operations = _operations(entry.get("operations"))
    return [Acl(principal, operation, kind, name, is_prefixed, is_allowed, host) for operation in operations]


def _pattern(entry: Mapping[str, object], resource: str) -> tuple[str, bool]:
    """Return the name of an entry's resource, and whether that name is a prefix."""
    name = CLUSTER_NAME if resource == "cluster" and entry[resource] is True else entry[resource]
    if not isinstance(name, str) or not name or (resource == "cluster" and name != CLUSTER_NAME):
        raise ValueError(f"{resource} must be {'true' if resource == 'cluster' else 'a name in quotes'}")
    if not isinstance(is_prefixed := entry.get("prefixed", False), bool):
        raise ValueError("prefixed must be true or false")
    if not is_prefixed and name != WILDCARD and name.endswith(WILDCARD) and resource == "topic":
        raise ValueError("* is a wildcard only by itself; leave it out, and add prefixed = true")
    return name, is_prefixed


def _host(written: object) -> str:
    host = written if isinstance(written, str) else ""
    if host != WILDCARD:
        try:
            ipaddress.ip_network(host, strict=False)
        except ValueError:
            raise ValueError('host must be an IP address, a network such as 10.0.0.0/8, or "*"') from None
    return host


def _operations(written: object) -> list[Operation]:
    """Return the operations in a list, which may spell them as `DescribeConfigs` or as `DESCRIBE_CONFIGS`."""
    names = [str(word).lower().replace("_", "") for word in written] if isinstance(written, list) else []
    if not names or not _BY_NAME.keys() >= set(names):
        known = ", ".join(operation.title for operation in Operation)
        raise ValueError(f"operations must be a list with some of {known}")
    return [_BY_NAME[name] for name in names]


def _only_key(entry: Mapping[str, object], keys: Iterable[str]) -> str:
    if len(present := entry.keys() & keys) != 1:
        raise ValueError(f"give exactly one of {', '.join(keys)}")
    return present.pop()


def salted(passwords: Mapping[str, str], acls: Iterable[Acl] = ()) -> Access:
    """Return these users with a credential for each SCRAM mechanism, or with none if their password is empty."""

    def credentials(password: str) -> frozendict[str, ScramCredential]:
        mechanisms = SCRAM if password else ()
        return frozendict({name: credential_of(password, name, secrets.token_bytes(SALT_BYTES)) for name in mechanisms})

    return Access(frozendict({user: credentials(password) for user, password in passwords.items()}), frozenset(acls))


def as_argument(access: Access) -> str:
    """Return users and ACLs for the request `access_change`. Raise a usage error if there are too many."""
    try:
        return encode_access(access).decode()
    except KafkaError as error:
        raise ClusterError(Code.USAGE, str(error)) from None


def format_access(acls: Iterable[Acl], users: Iterable[str] = ()) -> str:
    """Return a file with these ACLs, and with these users without their passwords."""
    operations: dict[tuple[str, ...], set[str]] = {}
    for acl in acls:
        name = "true" if (acl.resource_type, acl.name) == (ResourceType.CLUSTER, CLUSTER_NAME) else _quoted(acl.name)
        lines = [f"{'allow' if acl.is_allowed else 'deny'} = {_quoted(acl.principal)}"]
        lines.append(f"{acl.resource_type.name.lower()} = {name}")
        lines += ["prefixed = true"] if acl.is_prefixed else []
        lines += [f"host = {_quoted(acl.host)}"] if acl.host != WILDCARD else []
        operations.setdefault(tuple(lines), set()).add(acl.operation.title)
    tables = [["[users]", *names]] if (names := [f'{_quoted(user)} = ""' for user in sorted(users)]) else []
    for (principal, *rest), listed in sorted(operations.items()):
        tables.append(["[[acls]]", principal, f"operations = {json.dumps(sorted(listed))}", *rest])
    return "\n".join("\n".join(table) + "\n" for table in tables)


def _quoted(text: str) -> str:
    escaped = (char if char.isprintable() and char not in '"\\' else f"\\U{ord(char):08x}" for char in text)
    return f'"{"".join(escaped)}"'
