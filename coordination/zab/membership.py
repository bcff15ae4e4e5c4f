"""The configuration of an ensemble: its members and their roles, the quorum rules, and `reconfig`.

    server.1=host:2888:3888:participant;0.0.0.0:2181
    group.1=1:2:3
    weight.1=1
    version=100000000

This text format is used in notifications, in NEWLEADER, in /zookeeper/config and in the dynamic configuration file.

ZooKeeper counterparts: QuorumPeer.QuorumServer, QuorumMaj, QuorumHierarchical, and the case OpCode.reconfig of
PrepRequestProcessor.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from coordination.errors import (
    BadArgumentsError,
    BadVersionError,
    NewConfigNoQuorumError,
    ReconfigInProcessError,
    RemoteProtocolError,
)
from coordination.wire import opcodes
from coordination.wire.jute import get_buffer, get_string
from coordination.wire.requests import Reconfig


@dataclass(frozen=True, slots=True)
class Timing:
    """The timeouts between members: tickTime, initLimit and syncLimit of zoo.cfg."""

    tick_ms: int = 2000
    init_limit: int = 10
    """The number of ticks that a learner may take to synchronise with the leader."""
    sync_limit: int = 5
    """The number of ticks that a leader or learner may stay silent, or a learner may take to confirm a txn."""

    @property
    def init_ms(self) -> int:
        return self.init_limit * self.tick_ms

    @property
    def sync_ms(self) -> int:
        return self.sync_limit * self.tick_ms

    @property
    def ping_ms(self) -> int:
        return max(1, self.tick_ms // 2)


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class Member:
    """One member of the ensemble, as described by a `server.N` line."""

    id: int
    quorum_address: Address
    election_address: Address
    observes: bool = False
    client_address: Address | None = None
    """The address for clients, if the `server.N` line includes one."""

    def __str__(self) -> str:
        role = "observer" if self.observes else "participant"
        client = "" if self.client_address is None else f";{self.client_address}"
        return f"server.{self.id}={self.quorum_address}:{self.election_address.port}:{role}{client}"


@dataclass(frozen=True)
class Configuration:
    """One version of the ensemble's configuration."""

    members: Mapping[int, Member]
    version: int = 0
    """The zxid of the reconfig that created this configuration; 0 if the ensemble was never reconfigured."""
    groups: Mapping[int, int] = field(default_factory=dict)
    """The group of each voter, for hierarchical quorums. If empty, a quorum is a simple majority of the voters."""
    weights: Mapping[int, int] = field(default_factory=dict)
    """The weight of each voter. Voters that are not listed have weight 1."""

    @cached_property
    def voters(self) -> frozenset[int]:
        return frozenset(id_ for id_, member in self.members.items() if not member.observes)

    @cached_property
    def observers(self) -> frozenset[int]:
        return frozenset(self.members) - self.voters

    def weight(self, id_: int) -> int:
        """Return a member's voting weight, which is 0 for non-voters. A member with weight 0 cannot lead."""
        return self.weights.get(id_, 1) if id_ in self.voters else 0

    def has_quorum(self, ids: Collection[int]) -> bool:
        """Return True if the members `ids` form a quorum.

        Without groups, a quorum is a majority of the voters. With groups, it must hold more than half of the weight in
        a majority of the groups, not counting groups whose total weight is 0.
        """
        if not self.groups:
            return 2 * len(self.voters.intersection(ids)) > len(self.voters)
        total_weights: dict[int, int] = {}
        voted_weights: dict[int, int] = {}
        for id_ in self.voters:
            group, weight = self.groups[id_], self.weight(id_)
            total_weights[group] = total_weights.get(group, 0) + weight
            if id_ in ids:
                voted_weights[group] = voted_weights.get(group, 0) + weight
        won = sum(1 for group, total in total_weights.items() if total > 0 and 2 * voted_weights.get(group, 0) > total)
        return 2 * won > sum(1 for total in total_weights.values() if total)

    def __str__(self) -> str:
        lines = [str(self.members[id_]) for id_ in sorted(self.members)]
        for group in sorted(set(self.groups.values())):
            ids = [str(id_) for id_ in sorted(self.groups) if self.groups[id_] == group]
            lines.append(f"group.{group}={':'.join(ids)}")
        if self.groups:
            lines += [f"weight.{id_}={self.weights.get(id_, 1)}" for id_ in sorted(self.groups)]
        return "\n".join([*lines, f"version={self.version:x}"])


class Membership:
    """The committed configuration and, during a reconfig, the proposed one. A quorum is then required in both.

    ZooKeeper counterparts: QuorumPeer.getQuorumVerifier and getLastSeenQuorumVerifier.
    """

    def __init__(self, committed: Configuration) -> None:
        self.committed = committed
        self.proposed: Configuration | None = None

    @property
    def newest(self) -> Configuration:
        return self.proposed or self.committed

    @property
    def voters(self) -> frozenset[int]:
        return self.committed.voters | self.newest.voters

    def find(self, id_: int) -> Member | None:
        return self.newest.members.get(id_) or self.committed.members.get(id_)

    def weight(self, id_: int) -> int:
        return max(self.committed.weight(id_), self.newest.weight(id_))

    def has_quorum(self, ids: Collection[int], zxid: int | None = None) -> bool:
        """Return True if the members `ids` can elect a leader or, if `zxid` is given, commit that txn."""
        if not self.committed.has_quorum(ids):
            return False
        proposed = self.proposed
        return proposed is None or (zxid is not None and zxid < proposed.version) or proposed.has_quorum(ids)

    def activate(self) -> bool:
        """Make the proposed configuration the committed one. Return False if none was proposed."""
        if self.proposed is None:
            return False
        self.committed, self.proposed = self.proposed, None
        return True


def parse_configuration(text: str) -> Configuration:
    """Parse the text form of a configuration. Raises `RemoteProtocolError` if a line is invalid."""
    members: dict[int, Member] = {}
    groups: dict[int, int] = {}
    weights: dict[int, int] = {}
    version = 0
    for line in filter(None, map(str.strip, text.splitlines())):
        key, _, value = line.partition("=")
        kind, _, number = key.partition(".")
        try:
            if key == "version":
                version = int(value, 16)
            elif kind == "server":
                members[int(number)] = parse_member(int(number), value)
            elif kind == "group":
                groups |= {int(id_): int(number) for id_ in value.split(":")}
            elif kind == "weight":
                weights[int(number)] = int(value)
            else:
                raise ValueError("the key is unknown")
        except ValueError as error:
            raise RemoteProtocolError(f"the line {line!r} of a configuration cannot be read: {error}") from None
    return Configuration(members, version, groups, weights)


def parse_member(id_: int, value: str) -> Member:
    """Parse the value of a `server.N` line. Raises `ValueError` if it is invalid.

    If the line lists several addresses, only the first one is used.
    """
    ensemble, _, client = value.partition(";")
    fields = _split_address(ensemble.partition("|")[0])
    if not 3 <= len(fields) <= 4:
        raise ValueError("it is not of the form host:port:port[:role][;[host:]port]")
    role = fields[3].strip().lower() if len(fields) == 4 else "participant"
    if role not in ("participant", "observer"):
        raise ValueError(f"{role!r} is neither participant nor observer")
    host, client_address = fields[0], None
    if client:
        client_fields = _split_address(client)
        client_host = client_fields[0] if len(client_fields) == 2 else "0.0.0.0"
        client_address = Address(client_host or "0.0.0.0", _port(client_fields[-1]))
    quorum, election = Address(host, _port(fields[1])), Address(host, _port(fields[2]))
    return Member(id_, quorum, election, role == "observer", client_address)


def _split_address(text: str) -> list[str]:
    """Split `text` at colons, keeping a bracketed IPv6 host in one piece."""
    if not text.startswith("["):
        return text.split(":")
    host, _, rest = text[1:].partition("]")
    return [host, *rest[1:].split(":")] if rest else [host]


def _port(text: str) -> int:
    port = int(text)
    if not 0 <= port <= 65535:
        raise ValueError(f"{port} is not a valid port")
    return port


RECONFIG = opcodes.RECONFIG.to_bytes(4, "big")
TXN_TYPE = slice(28, 32)
"""The position of the type field in a txn's payload."""
_TXN_HEADER_BYTES = 32


def configuration_of(payload: bytes) -> Configuration | None:
    """Return the configuration that a reconfig txn proposes, or None for any other txn."""
    if payload[TXN_TYPE] != RECONFIG:
        return None
    _, pos = get_string(payload, _TXN_HEADER_BYTES, len(payload))
    data, _ = get_buffer(payload, pos, len(payload))
    return parse_configuration((data or b"").decode())


VOTERS_MIN = 2


def reconfigure(
    membership: Membership, synced: Collection[int], request: Reconfig, zxid: int, voters_min: int = VOTERS_MIN
) -> Configuration:
    """Validate a reconfig request and return the resulting configuration, with version `zxid`.

    `request.new_members` replaces all members. Otherwise `leaving` is removed first, and then `joining` is added or
    updated. `from_config` must be the current version, or -1 for any. The `synced` members, which have the leader's
    history, must form a quorum of the new configuration. Raises a `KeeperError` if the request is rejected.
    """
    current = membership.committed
    if membership.proposed is not None:
        raise ReconfigInProcessError
    if request.from_config not in (-1, current.version):
        raise BadVersionError
    try:
        if request.new_members is not None:
            new = parse_configuration(request.new_members.replace(",", "\n"))
            new = Configuration(new.members, zxid, new.groups, new.weights)
        elif current.groups:
            raise ValueError("an ensemble with groups does not support incremental reconfig")
        else:
            new = Configuration(_changed(dict(current.members), request.joining or "", request.leaving or ""), zxid)
    except (ValueError, RemoteProtocolError) as error:
        raise BadArgumentsError(message=str(error)) from None
    if len(new.voters) < voters_min:
        raise BadArgumentsError(message=f"the ensemble would have fewer than {voters_min} voters")
    if not new.has_quorum(synced):
        raise NewConfigNoQuorumError
    return new


def _changed(members: dict[int, Member], joining: str, leaving: str) -> dict[int, Member]:
    for text in filter(None, leaving.split(",")):
        members.pop(int(text), None)
    for text in filter(None, joining.split(",")):
        key, equals, value = text.partition("=")
        if not equals:
            raise ValueError(f"{text!r} is not of the form server.N=host:port:port;port")
        new = parse_member(int(key.rpartition(".")[2]), value)
        if new.client_address is None:
            raise ValueError(f"{text!r} names no client port")
        for other in members.values():
            if other.id != new.id and _addresses(other) & _addresses(new):
                raise ValueError(f"server.{new.id} and server.{other.id} have the same address")
        members[new.id] = new
    return members


def _addresses(member: Member) -> set[Address]:
    return {each for each in (member.quorum_address, member.election_address, member.client_address) if each}
