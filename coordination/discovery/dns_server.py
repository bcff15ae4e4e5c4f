"""A DNS front end for service discovery, for programs without a ZooKeeper client. Needs the `discovery` extra.

`shop.DOMAIN` has an address record and an SRV record for each instance of the service `shop`. The SRV records are also
served as `_shop._tcp.DOMAIN` (RFC 2782). Queries are answered from a local cache, and no other domain is resolved.

DNS names are case-insensitive and their labels are limited to 63 bytes. So services whose names differ only in case are
merged, a dot in a service name separates labels, and an instance id that is not a valid label is replaced by a hash.
"""

import errno
import hashlib
import ipaddress
import re
import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.opcode
import dns.rcode
import dns.rdata
import dns.rdataclass
import dns.rdatatype
import dns.rrset
import trio

from coordination.client.client import Client
from coordination.discovery.discovery import BASE_PATH
from coordination.discovery.instance import ServiceInstance, decode
from coordination.recipes.base import background_task
from coordination.recipes.cache import TreeCache, Znode

UDP_ANSWER_BYTES = 512  # the limit in RFC 1035; resolvers retry over TCP if a response is truncated
TCP_IDLE_S = 10

# Maps a service's lowercase DNS name to its enabled instances, or to None if the service has no znode.
type Lookup = Callable[[str], list[ServiceInstance] | None]


def services_of(znodes: Iterable[Znode], base_path: str) -> dict[str, list[ServiceInstance]]:
    """Group the enabled instances by their service's DNS name. Skip malformed instances and invalid DNS names."""
    services: dict[str, list[ServiceInstance]] = {}
    for znode in znodes:
        service, _, id_ = znode.path[len(base_path.rstrip("/")) + 1 :].partition("/")
        with suppress(ValueError, dns.exception.DNSException):
            instances = services.setdefault(_text(_name(service, None)), [])
            if id_ and (instance := decode(znode.value)).enabled:
                instances.append(instance)
    return services


def _name(service: str, origin: dns.name.Name | None) -> dns.name.Name:
    return dns.name.from_text(service.replace("\\", "\\\\"), origin)


def _text(name: dns.name.Name) -> str:
    return name.to_text().lower()


def answer(query: dns.message.Message, domain: dns.name.Name, lookup: Lookup, ttl_s: int) -> dns.message.Message:
    """Build the response to a query: REFUSED for names outside `domain`, and NXDOMAIN for unknown services."""
    response = dns.message.make_response(query)
    if query.opcode() != dns.opcode.QUERY or len(query.question) != 1:
        response.set_rcode(dns.rcode.FORMERR if query.opcode() == dns.opcode.QUERY else dns.rcode.NOTIMP)
        return response
    name, kind = query.question[0].name, query.question[0].rdtype
    if not name.is_subdomain(domain):
        response.set_rcode(dns.rcode.REFUSED)
        return response
    response.flags |= dns.flags.AA
    relative_name = name.relativize(domain)
    instances = _find(relative_name.labels, lookup)
    if instances is None:
        if relative_name.labels:
            response.set_rcode(dns.rcode.NXDOMAIN)
        return response

    def add(section: list[dns.rrset.RRset], owner: dns.name.Name, record: str, text: str) -> None:
        rdata = dns.rdata.from_text("IN", record, text)
        response.find_rrset(section, owner, rdata.rdclass, rdata.rdtype, create=True).add(rdata, ttl_s)

    for instance in instances:
        with suppress(ValueError, dns.exception.DNSException):  # one bad instance must not hide the others
            ip, port = _ip_of(instance), instance.port or instance.ssl_port
            address = "AAAA" if ip is not None and ip.version == 6 else "A"
            if ip is not None and kind in (dns.rdatatype.ANY, dns.rdatatype.from_text(address)):
                add(response.answer, name, address, str(ip))
            if kind in (dns.rdatatype.ANY, dns.rdatatype.SRV):
                target = dns.name.from_text(instance.address)
                if ip is not None:
                    target = dns.name.Name([_label(instance), *_name(instance.name, domain).labels])
                    add(response.additional, target, address, str(ip))
                if port:
                    add(response.answer, name, "SRV", f"0 0 {port} {target}")
    return response


def _find(labels: tuple[bytes, ...], lookup: Lookup) -> list[ServiceInstance] | None:
    instances = lookup(_text(dns.name.Name(labels)))
    if instances is not None or len(labels) < 2:
        return instances
    if labels[-1].lower() == b"_tcp" and labels[0].startswith(b"_") and len(labels[0]) > 1:
        return lookup(_text(dns.name.Name([labels[0][1:], *labels[1:-1]])))
    below = lookup(_text(dns.name.Name(labels[1:]))) or []
    return [instance for instance in below if _label(instance).lower() == labels[0].lower()] or None


def _label(instance: ServiceInstance) -> bytes:
    """Return the DNS label of an instance, used in SRV targets: its id, or a hash if the id is not a valid label."""
    if re.fullmatch(r"[A-Za-z0-9_-]{1,63}", instance.id):
        return instance.id.encode()
    return hashlib.sha256(instance.id.encode(errors="surrogatepass")).hexdigest()[:32].encode()


def _ip_of(instance: ServiceInstance) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(instance.address)
    except ValueError:
        return None


def respond(data: bytes, domain: dns.name.Name, lookup: Lookup, ttl_s: int, max_bytes: int) -> bytes | None:
    """Return the encoded response to an encoded query, or None if `data` is not a valid query.

    A response longer than `max_bytes` is replaced by an empty one with the truncation flag set.
    """
    try:
        query = dns.message.from_wire(data)
    except dns.exception.DNSException:
        return None
    if query.flags & dns.flags.QR:
        return None
    response = answer(query, domain, lookup, ttl_s)
    try:
        return response.to_wire(max_size=max_bytes)
    except dns.exception.TooBig:
        short = dns.message.make_response(query)
        short.flags |= dns.flags.TC | dns.flags.AA
        return short.to_wire()


async def serve(
    zk: Client,
    *,
    domain: str,
    host: str = "127.0.0.1",
    port: int = 5353,
    base_path: str = BASE_PATH,
    ttl_s: int = 1,
    task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve DNS over UDP and TCP until cancelled.

    `nursery.start` returns the bound port. Pass port 0 to let the system choose a free one.
    """
    cache = TreeCache(zk, base_path, max_depth=2)
    services: dict[str, list[ServiceInstance]] = {}

    def ask(data: bytes, max_bytes: int) -> bytes | None:
        return respond(data, dns.name.from_text(domain), services.get, ttl_s, max_bytes)

    def update() -> None:
        nonlocal services
        services = services_of(cache, base_path)

    cache.on_update(update)
    async with cache:
        udp, listeners = await _bind(host, port)
        with udp:
            async with background_task(partial(trio.serve_listeners, partial(_serve_tcp, ask), listeners)):
                task_status.started(udp.getsockname()[1])
                while True:
                    with suppress(OSError):  # a client that cannot be reached
                        data, sender = await udp.recvfrom(65535)
                        response = ask(data, UDP_ANSWER_BYTES)
                        if response is not None:
                            await udp.sendto(response, sender)


async def _bind(host: str, port: int) -> tuple[trio.socket.SocketType, list[trio.SocketListener]]:
    """Bind a UDP socket and TCP listeners to the same port. For port 0, retry until a port is free for both."""
    while True:
        udp = trio.socket.socket(trio.socket.AF_INET6 if ":" in host else trio.socket.AF_INET, trio.socket.SOCK_DGRAM)
        try:
            await udp.bind((host, port))
            return udp, await trio.open_tcp_listeners(udp.getsockname()[1], host=host)
        except OSError as error:
            udp.close()
            if port or error.errno != errno.EADDRINUSE:
                raise


async def _serve_tcp(ask: Callable[..., bytes | None], stream: trio.SocketStream) -> None:
    """Serve one TCP connection, on which each message has a two-byte length prefix (RFC 1035, section 4.2.2)."""
    buffer = bytearray()
    try:
        while True:
            with trio.fail_after(TCP_IDLE_S):
                data = await stream.receive_some()
            if not data:
                return
            buffer += data
            while len(buffer) >= 2 and len(buffer) >= 2 + (size := struct.unpack_from(">H", buffer)[0]):
                response = ask(bytes(buffer[2 : 2 + size]), 65535)
                del buffer[: 2 + size]
                if response is None:
                    return
                await stream.send_all(struct.pack(">H", len(response)) + response)
    except trio.BrokenResourceError, trio.TooSlowError:
        pass
