"""Parses the ensemble settings of zoo.cfg: the server.N, group.N and weight.N lines, and the other quorum settings.

    server.N=host:port:port[:role][|host:port:port[:role] ...][;[host:]clientPort]

* Lines that would prevent ZooKeeper from starting are rejected. A zoo.cfg that lists a single server is accepted. As
  with Java's String.split, a trailing separator is ignored.
* Clients are served on the address at the end of the server's own line, whose port must equal clientPort. A standalone
  server without clientPort uses its single `server.N` line even if there is no `myid` file.

ZooKeeper counterparts: QuorumPeerConfig.parseDynamicConfig, QuorumServer and QuorumHierarchical.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from ipaddress import ip_address
from pathlib import Path

from coordination import tls
from coordination.durable_file import replace_file
from coordination.errors import RemoteProtocolError
from coordination.properties import (
    ALL_ADDRESSES,
    ALL_ADDRESSES_IPV6,
    JAVA_INT_MAX,
    PORT_MAX,
    ConfigError,
    ConfigReader,
    without_keys,
)
from coordination.text_files import read_bytes, read_settings, rewrite
from coordination.wire.jute import FRAME_BYTES_MAX
from coordination.zab.learner_handler import TXNS_MAX
from coordination.zab.membership import VOTERS_MIN, Address, Configuration, Member, Timing, parse_configuration
from coordination.zab.packets import DATA_BYTES_MAX

QUORUM = "ssl.quorum."
# A txn can be much larger than its request: the ACL `auth` becomes one entry for each identity of the client. Members
# may also differ in jute.maxbuffer during a rolling restart. Rejecting a txn would only cost the ensemble its leader.
_PACKET_BYTES_AT_LEAST = 256 << 20
_MEMBERSHIP = ("server.", "group", "weight")
_JAVA_LONG_MAX = (1 << 63) - 1
_JAVA_NUMBER = re.compile(r"[+-]?\d{1,40}")
_JAVA_HEXADECIMAL = re.compile(r"[+-]?[0-9a-fA-F]{1,16}")
_FORM = "server.N=host:port:port, host:port:port:participant, or either of them and ;clientPort or ;host:clientPort"
_WHAT_TO_DO = "Correct it, or leave the line out: a standalone server does not need it."


@dataclass(frozen=True, slots=True)
class MemberTlsSettings:
    """TLS settings for the connections between ensemble members."""

    certificates: tls.TlsSettings
    encrypts: bool
    """Use TLS for outgoing connections to other members (sslQuorum)."""
    accepts_plain: bool
    """Also accept plain connections from other members, for a rolling migration to TLS (portUnification)."""


@dataclass(frozen=True, slots=True)
class EnsembleSettings:
    my_id: int
    configuration: Configuration
    timing: Timing
    listen_on_all_addresses: bool
    """Bind the quorum and election ports to all addresses, instead of the address in the server.N line."""
    read_only_enabled: bool = False
    """Serve clients that allow read-only mode while there is no leader (readonlymode.enabled)."""
    committed_txns_max: int = TXNS_MAX
    """A learner that lags by more than this many txns is sent a snapshot instead of a DIFF (commitLogCount)."""
    tls: MemberTlsSettings | None = None
    """TLS settings for the quorum and election ports, or None if they are unencrypted."""
    voters_min: int = VOTERS_MIN
    """The minimum number of voters that a reconfig must leave. It is 1 with standaloneEnabled=false."""
    votes_when_empty: bool = True
    """If False, a member with an empty database does not vote, and only joins an elected leader (db.autocreate)."""
    packet_bytes_max: int = DATA_BYTES_MAX
    """The largest txn or forwarded request that is accepted from another member."""
    connect_timeout_ms: int = 5000
    """The timeout for connecting to another member's election port (cnxTimeout)."""
    keep_alive: bool = False
    """SO_KEEPALIVE on the connections between members (tcpKeepAlive)."""

    @property
    def hosts(self) -> set[str]:
        return {member.quorum_address.host for member in self.configuration.members.values()}


@dataclass(frozen=True, slots=True)
class EnsembleLines:
    """The result of parsing the server.N lines, from this server's point of view."""

    client_address: Address | None
    """The client address in this server's own line, if any. The host is empty if the line gives only a port."""
    my_id: int = 0
    configuration: Configuration | None = None
    """The ensemble's configuration, or None for a standalone server."""


@dataclass(frozen=True, slots=True)
class _Member:
    key: str
    observes: bool
    client: Address | None


def read_ensemble_lines(
    static: Mapping[str, str],
    dynamic: Mapping[str, str] | None,
    *,
    my_id: str | None,
    multi_address: bool,
    standalone: bool,
) -> EnsembleLines:
    """Validate and parse the membership lines. Raises `ConfigError` if a line is invalid.

    `static` holds the settings of zoo.cfg, and `dynamic` those of the dynamicConfigFile. `my_id` is the first line of
    the `myid` file. `multi_address` is the property multiAddress.enabled. `standalone` is the key standaloneEnabled: if
    it is True, a server that is the only participant runs standalone.
    """
    if dynamic is not None:
        _check_files(static, dynamic)
    lines = static if dynamic is None else dynamic
    own_id = None if my_id is None else _own_id(my_id)
    if not _JAVA_HEXADECIMAL.fullmatch(lines.get("version", "0")):
        raise _rejection("version", lines["version"], "is not a hexadecimal number")
    members: dict[int, _Member] = {}
    for key in (key for key in lines if key.startswith("server.")):
        members[_id(key, lines[key])] = _member(key, lines[key], multi_address=multi_address)
    _check_groups(lines, members)
    if not members and not standalone:
        raise ConfigError("standaloneEnabled=false needs server.N lines. Leave it out to run a standalone server.")
    voters = sum(1 for member in members.values() if not member.observes)
    for member in members.values():
        if member.observes and voters < (2 if standalone else 1):
            raise ConfigError(f"{member.key} is an observer, and there is no other member to observe. {_WHAT_TO_DO}")
    if voters > 1 or (members and not standalone):
        return _ensemble(static, lines, members, own_id)
    for member in members.values():
        if own_id in members and member.client is not None:
            _check_client_port(static, member.client, member.key)
        return EnsembleLines(member.client if own_id in members or "clientPort" not in static else None)
    return EnsembleLines(None)


def _ensemble(
    static: Mapping[str, str], lines: Mapping[str, str], members: Mapping[int, _Member], own_id: int | None
) -> EnsembleLines:
    """Parse the configuration of an ensemble, and check that this server is one of its members."""
    if own_id is None:
        raise ConfigError(
            f"zoo.cfg names an ensemble of {len(members)} members, and dataDir has no file myid. Write the N of this "
            "server's line server.N into it; or remove the lines to run the server alone."
        )
    if own_id not in members:
        raise ConfigError(f"the file myid in dataDir says {own_id}, and there is no line server.{own_id}. Add one.")
    membership = [f"{key}={value}" for key, value in lines.items() if key.startswith((*_MEMBERSHIP, "version"))]
    try:
        configuration = parse_configuration("\n".join(membership))
    except RemoteProtocolError as error:
        raise ConfigError(f"{error}. {_WHAT_TO_DO}") from None
    _check_distinct(configuration)
    own = members[own_id]
    if own.client is not None:
        _check_client_port(static, own.client, own.key)
    return EnsembleLines(own.client, own_id, configuration)


def _check_distinct(configuration: Configuration) -> None:
    """Check that no two members have the same quorum or election address."""
    owners: dict[Address, int] = {}
    for member in configuration.members.values():
        for address in (member.quorum_address, member.election_address):
            if (owner := owners.setdefault(address, member.id)) != member.id:
                raise ConfigError(f"server.{member.id} and server.{owner} both have the address {address}. Change one.")


def _check_files(static: Mapping[str, str], dynamic: Mapping[str, str]) -> None:
    """Check that membership keys appear only in the dynamic file, and all other keys only in zoo.cfg."""
    for key in static:
        if key.startswith(_MEMBERSHIP):
            raise ConfigError(f"{key} is in zoo.cfg, and there is a dynamicConfigFile. Move the line into that file.")
    for key in dynamic:
        if not key.startswith(_MEMBERSHIP) and key != "version":
            raise ConfigError(f"{key} is not allowed in the file that dynamicConfigFile names. Move it into zoo.cfg.")


def _member(key: str, value: str, *, multi_address: bool) -> _Member:
    parts = _split(value, ";")
    if not parts or len(parts) > 2:
        raise _rejection(key, value, f"is not of the form {_FORM}")
    client = None
    if len(parts) == 2:
        fields = _host_and_ports(key, value, parts[1])
        if not 1 <= len(fields) <= 2:
            raise _rejection(key, value, f"is not of the form {_FORM}")
        client = Address(fields[0] if len(fields) == 2 else "", _port(key, value, fields[-1]))
    addresses = _split(parts[0], "|")
    if len(addresses) > 1 and not multi_address:
        raise _rejection(key, value, "has several addresses, and the property multiAddress.enabled (--props) is off")
    roles = set()
    for address in addresses:
        fields = _host_and_ports(key, value, address)
        if not 3 <= len(fields) <= 4:
            raise _rejection(key, value, f"is not of the form {_FORM}")
        if _port(key, value, fields[1]) == _port(key, value, fields[2]):
            raise _rejection(key, value, "has the same port twice: the first and the second must differ")
        if len(fields) == 4:
            roles.add(fields[3].strip().lower())
    if not roles <= {"participant", "observer"}:
        raise _rejection(key, value, "has a role that is neither participant nor observer")
    if len(roles) > 1:
        raise _rejection(key, value, "has addresses with different roles")
    return _Member(key, "observer" in roles, client)


def _own_id(text: str) -> int:
    if not _JAVA_NUMBER.fullmatch(text):
        raise ConfigError(
            f"the file myid in dataDir begins with {text!r}, which is not an id. Write the N of server.N into it."
        )
    return int(text)


def _check_groups(lines: Mapping[str, str], members: Mapping[int, _Member]) -> None:
    """Check that groups and weights are numbers, and that every voter is in one group and has a weight."""
    group_keys = [key for key in lines if key.startswith("group")]
    weight_keys = [key for key in lines if key.startswith("weight")]
    if not group_keys and not weight_keys:
        return
    weighted_ids = set()
    for key in weight_keys:
        weighted_ids.add(_id(key, lines[key]))
        _number(lines[key], _JAVA_LONG_MAX, key, lines[key], "the weight")
    grouped: dict[int, str] = {}
    for key in group_keys:
        _id(key, lines[key])
        for text in _split(lines[key], ":"):
            member = _number(text, _JAVA_LONG_MAX, key, lines[key], "the id of a member")
            if member in grouped:
                raise _rejection(key, lines[key], f"puts member {member} into a second group")
            grouped[member] = key
    voters = {number for number, member in members.items() if not member.observes}
    for number in sorted(voters - grouped.keys()):
        raise ConfigError(f"server.{number} is in no group, but groups or weights are set. {_WHAT_TO_DO}")
    for number in sorted(grouped.keys() - voters - weighted_ids):
        key = grouped[number]
        raise _rejection(key, lines[key], f"names member {number}, which is not a voter and has no weight")


def _check_client_port(static: Mapping[str, str], client: Address, key: str) -> None:
    """Check that clientPort and the client address of this server's own line are equal."""
    if "clientPort" not in static:
        return
    port = static["clientPort"]
    if _JAVA_NUMBER.fullmatch(port) and int(port) != client.port:
        raise ConfigError(f"clientPort={port} and {key} (port {client.port}) differ. Make them equal, or drop one.")
    host = static.get("clientPortAddress", "")
    if host and _are_different(host, client.host or ALL_ADDRESSES):
        raise ConfigError(
            f"clientPortAddress={host} and {key} ({client.host or 'any address'}) differ. Make them equal."
        )


def _are_different(host: str, other_host: str) -> bool:
    """Return True if both arguments are IP addresses that differ, and the first is not a wildcard address."""
    try:
        first, second = ip_address(host.strip("[]")), ip_address(other_host)
    except ValueError:
        return False
    return first != second and not first.is_unspecified


# --- other settings of a member


def ensemble_settings(
    my_id: int, configuration: Configuration, tick_ms: int, reader: ConfigReader, merged: Mapping[str, str]
) -> EnsembleSettings:
    """Return the ensemble settings of member `my_id`. Raises `ConfigError` if a setting is invalid."""
    _reject_sasl_between_members(reader)
    reader.integer("electionAlg", 3, at_least=3, at_most=3)  # ZooKeeper has removed the other algorithms
    limits = {key: reader.integer(key, 0, at_least=0) for key in ("initLimit", "syncLimit")}
    for key, value in limits.items():
        if not value:
            raise ConfigError(f"{key} is not set, and an ensemble needs it. Add a line such as {key}=5 (in ticks).")
    role = "observer" if configuration.members[my_id].observes else "participant"
    if (peer_type := reader.text("peerType", role)).lower() != role:
        raise ConfigError(f"peerType={peer_type}, but the line server.{my_id} says {role}. Make them equal.")
    timing = Timing(tick_ms, limits["initLimit"], limits["syncLimit"])
    request_bytes_max = reader.integer("jute.maxbuffer", FRAME_BYTES_MAX)
    extra_bytes = reader.integer("jute.maxbuffer.extrasize", request_bytes_max)
    return EnsembleSettings(
        my_id,
        configuration,
        timing,
        listen_on_all_addresses=reader.flag("quorumListenOnAllIPs", False),
        read_only_enabled=reader.flag("readonlymode.enabled", False),
        committed_txns_max=reader.integer("commitLogCount", TXNS_MAX, at_least=1),
        tls=_member_tls(reader, merged),
        voters_min=VOTERS_MIN if reader.flag("standaloneEnabled", True) else 1,
        votes_when_empty=reader.flag("db.autocreate", True),
        packet_bytes_max=max(request_bytes_max + max(extra_bytes, request_bytes_max), _PACKET_BYTES_AT_LEAST),
        connect_timeout_ms=max(0, reader.integer("cnxTimeout", 5000)) or 5000,
        keep_alive=reader.flag("tcpKeepAlive", False),
    )


def _member_tls(reader: ConfigReader, merged: Mapping[str, str]) -> MemberTlsSettings | None:
    encrypts, accepts_plain = reader.flag("sslQuorum", False), reader.flag("portUnification", False)
    if not encrypts and not accepts_plain:
        for key in (key for key in merged if key.startswith(QUORUM) and not reader.has("sslQuorum")):
            raise ConfigError(f"{key} is set, but members would connect without TLS. Set sslQuorum to true, or false.")
        return None
    values = {f"ssl.{key.removeprefix(QUORUM)}": value for key, value in merged.items() if key.startswith(QUORUM)}
    try:
        return MemberTlsSettings(tls.settings_from(values), encrypts, accepts_plain)
    except tls.TlsError as error:
        raise ConfigError(tls_error_of_members(error)) from None


def tls_error_of_members(error: tls.TlsError) -> str:
    """Return the message of `error`, with the client port's setting names replaced by their quorum equivalents."""
    return str(error).replace("secureClientPort", "sslQuorum").replace("ssl.", QUORUM)


def _reject_sasl_between_members(reader: ConfigReader) -> None:
    for key in ("quorum.auth.enableSasl", "quorum.auth.serverRequireSasl", "quorum.auth.learnerRequireSasl"):
        if reader.flag(key, False):
            raise ConfigError(
                f"{key}=true, but this server does not authenticate members with SASL: anyone who can reach its quorum "
                "port could join. Use TLS certificates instead (sslQuorum=true and ssl.quorum.*), or remove the line "
                "if the network between the members is trusted."
            )


# --- Java-compatible parsing


def _split(text: str, separator: str) -> list[str]:
    """Split like Java's String.split, which drops trailing empty parts but returns [""] for an empty string."""
    parts = text.split(separator)
    while len(parts) > 1 and not parts[-1]:
        parts.pop()
    return parts if parts != [""] or not text else []


def _host_and_ports(key: str, value: str, text: str) -> list[str]:
    """Split `text` at colons, keeping a bracketed IPv6 host in one piece. The character after "]" is not checked."""
    if not text.startswith("["):
        return _split(text, ":")
    host, bracket, rest = text[1:].partition("]")
    if not bracket:
        raise _rejection(key, value, "has a [ without its ]")
    if len(rest) == 1:
        raise _rejection(key, value, "has no port after its last colon")
    return [host, *_split(rest[1:], ":")] if rest else [host]


def _id(key: str, value: str) -> int:
    return _number(key.partition(".")[2] if "." in key else key, _JAVA_LONG_MAX, key, value, "the id in its name")


def _port(key: str, value: str, text: str) -> int:
    port = _number(text, JAVA_INT_MAX, key, value, "a port")
    if not 0 <= port <= PORT_MAX:
        raise _rejection(key, value, f"has port {port}; a port is a number from 0 to {PORT_MAX}")
    return port


def _number(text: str, maximum: int, key: str, value: str, label: str) -> int:
    number = int(text) if _JAVA_NUMBER.fullmatch(text) else None
    if number is None or not -maximum - 1 <= number <= maximum:
        raise _rejection(key, value, f"is invalid: {label} ({text!r}) is not a whole number")
    return number


def _rejection(key: str, value: str, why: str) -> ConfigError:
    return ConfigError(f"{key}={value} {why}. {_WHAT_TO_DO}")


# The dynamic configuration file, which a member writes after a reconfig.
#
#     zoo.cfg                      dynamicConfigFile=/etc/zookeeper/zoo.cfg.dynamic.100000005
#     zoo.cfg.dynamic.100000005    server.1=..., one line for each member; the version is in the name
#     zoo.cfg.bak                  zoo.cfg as it was before the first reconfig
#
# ZooKeeper counterparts: QuorumPeerConfig.writeDynamicConfig and editStaticConfig.

_VERSION_IN_NAME = re.compile(r"\.dynamic\.([0-9a-fA-F]{1,16})$")
_MEMBERSHIP_KEYS = ("server.", "group.", "weight.", "peerType", "dynamicConfigFile")


def version_of(dynamic_file: str) -> str | None:
    """Return the hexadecimal version in the name of a dynamic configuration file, or None if there is none."""
    match = _VERSION_IN_NAME.search(dynamic_file)
    return match[1] if match else None


def _saved_line(member: Member, client_host: str) -> str:
    """Return a member's own line, with which it listens for clients where it does today.

    A configuration has 0.0.0.0 for a client address that is only a port. In a file, that would ask for all addresses.
    """
    if member.client_address is None or member.client_address.host != ALL_ADDRESSES:
        return str(member)
    if client_host in (ALL_ADDRESSES, ALL_ADDRESSES_IPV6):
        return str(member)
    port = member.client_address.port
    return f"{replace(member, client_address=None)};{Address(client_host, port) if client_host else port}"


def write_dynamic_configuration(
    config_file: Path, my_id: int, configuration: Configuration, client_host: str = ""
) -> Path:
    """Write `configuration` to a new dynamic configuration file, point zoo.cfg at it, and return its path.

    zoo.cfg and its backup keep their comments, encoding and file mode. After a crash between the two writes, zoo.cfg
    still refers to the old file, and the member learns the new configuration from the others.

    `client_host` is the address for clients that the member's settings name, if any.

    Raises `OSError` or `TextFileError`.
    """
    config_file = config_file.absolute()
    dynamic_file = config_file.with_name(f"{config_file.name}.dynamic.{configuration.version:x}")
    lines = str(configuration).splitlines()[:-1]  # without the version
    if member := configuration.members.get(my_id):
        lines[lines.index(str(member))] = _saved_line(member, client_host)
    replace_file(dynamic_file, "\n".join(lines) + "\n", mode=0o644)
    text = read_settings(config_file)
    backup = config_file.with_name(f"{config_file.name}.bak")
    if not backup.exists():
        replace_file(backup, read_bytes(config_file), like=config_file.stat())
    own = configuration.members.get(my_id)
    replaced = ("clientPort", "clientPortAddress") if own is not None and own.client_address is not None else ()
    kept = without_keys(text, lambda key: key.startswith(_MEMBERSHIP_KEYS) or key in replaced)
    if kept.endswith("\\\n"):
        kept += "\n"  # otherwise the backslash would join the new line to the last one
    escaped = str(dynamic_file).replace("\\", "\\\\")
    rewrite(config_file, f"{kept}dynamicConfigFile={escaped}\n")
    return dynamic_file
