"""Parses ZooKeeper connect strings such as `host:port,[::1]:port,host/chroot`.

ZooKeeper counterpart: ConnectStringParser.
"""

from dataclasses import dataclass

from coordination import paths
from coordination.errors import LocalProtocolError

DEFAULT_PORT = 2181


@dataclass(frozen=True, slots=True)
class ConnectString:
    """A parsed connect string: the server addresses in their original order, and the chroot (empty if there
    is none).
    """

    text: str
    addresses: tuple[tuple[str, int], ...]
    chroot: str = ""

    @property
    def hosts(self) -> str:
        """The comma-separated `host:port` list, without the chroot."""
        return ",".join(host_and_port(host, port) for host, port in self.addresses)

    def server_path(self, path: str) -> str:
        """Convert a client path to a server path by prepending the chroot."""
        if not self.chroot:
            return path
        return self.chroot if path == "/" else self.chroot + path

    def client_path(self, path: str) -> str:
        """Convert a server path to a client path by removing the chroot. A path outside the chroot is unchanged."""
        if not self.chroot or not paths.is_under(path, self.chroot):
            return path
        return path[len(self.chroot) :] or "/"


def host_and_port(host: str, port: int | str) -> str:
    """Format an address as `host:port`, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse(text: str) -> ConnectString:
    """Parse a connect string. The port defaults to 2181, and a bare port number means localhost.

    Raises:
        LocalProtocolError: The string is malformed.
    """
    hosts, slash, chroot = text.strip().partition("/")
    if slash and chroot:
        chroot = slash + chroot
        reason = paths.why_invalid(chroot)
        if reason:
            raise LocalProtocolError(f'the chroot "{chroot}" of "{text}" is not a znode path: {reason}')
    addresses = tuple(_address(part.strip(), text) for part in hosts.split(",") if part.strip())
    if not addresses:
        raise LocalProtocolError(f'"{text}" names no server; write HOST:PORT[,HOST:PORT...][/CHROOT]')
    return ConnectString(text.strip(), addresses, chroot)


def _address(part: str, text: str) -> tuple[str, int]:
    if part.isascii() and part.isdigit():
        part = f"localhost:{part}"
    host, port = part, ""
    if part.startswith("["):
        host, bracket, port = part[1:].partition("]")
        if not bracket or (port and not port.startswith(":")):
            raise LocalProtocolError(f'"{part}" in "{text}" is not an address; an IPv6 one is written [::1]:2181')
        port = port[1:]
    elif part.count(":") == 1:
        host, _, port = part.partition(":")
    elif ":" in part:
        raise LocalProtocolError(f'"{part}" in "{text}" is ambiguous; an IPv6 address is written [{part}]:2181')
    if not host:
        raise LocalProtocolError(f'"{part}" in "{text}" has no host; write HOST:PORT')
    if port and not (port.isascii() and port.isdigit() and len(port) < 100 and 0 < int(port) < 65536):
        raise LocalProtocolError(f'"{port}" in "{text}" is not a port; a port is 1 to 65535')
    return host, int(port) if port else DEFAULT_PORT
