"""Tests for the DNS and HTTP discovery servers, with third-party clients and with unusual names and values."""

import json
import math
import urllib.error
import urllib.request
from functools import partial
from typing import Any

import dns.asyncresolver
import dns.flags
import dns.message
import dns.name
import dns.query
import dns.rcode
import pytest
import trio

import coordination
from coordination.discovery import (
    ServiceDiscovery,
    ServiceInstance,
    ServiceProvider,
    ServiceType,
    dns_server,
    http_server,
)
from coordination.discovery.dns_server import respond, services_of
from coordination.discovery.instance import decode, encode
from coordination.recipes import Znode
from coordination.wire.records import Stat
from tests.coordination.recipes.steps import lose_session

DOMAIN = dns.name.from_text("services.test")
SHOP = [ServiceInstance("shop", "10.0.0.1", 80, id="One"), ServiceInstance("shop", "::1", ssl_port=443, id="two")]
NAMED = ServiceInstance("shop", "host.example", 81, id="three")


@pytest.mark.parametrize(
    ("name", "kind", "code", "answers", "additional"),
    [
        ("shop.services.test.", "A", "NOERROR", ["10.0.0.1"], []),
        ("SHOP.services.test.", "AAAA", "NOERROR", ["::1"], []),
        (
            "_shop._tcp.services.test.",
            "SRV",
            "NOERROR",
            ["0 0 443 two.shop.services.test.", "0 0 80 One.shop.services.test.", "0 0 81 host.example."],
            ["10.0.0.1", "::1"],
        ),
        ("one.shop.services.test.", "A", "NOERROR", ["10.0.0.1"], []),
        ("four.shop.services.test.", "A", "NXDOMAIN", [], []),
        ("shop.services.test.", "MX", "NOERROR", [], []),
        ("none.services.test.", "A", "NXDOMAIN", [], []),
        ("services.test.", "A", "NOERROR", [], []),
        ("example.com.", "A", "REFUSED", [], []),
    ],
)
def test_dns_answers(name: str, kind: str, code: str, answers: list[str], additional: list[str]) -> None:
    query = dns.message.make_query(name, kind)
    found = respond(query.to_wire(), DOMAIN, {"shop": [*SHOP, NAMED]}.get, 1, 512)
    assert found is not None
    response = dns.message.from_wire(found)
    assert response.rcode() == dns.rcode.from_text(code)
    for section, expected in ((response.answer, answers), (response.additional, additional)):
        assert sorted(record.to_text() for rrset in section for record in rrset) == sorted(expected)


def test_dns_ignores_non_queries_and_truncates_long_responses() -> None:
    assert respond(b"nonsense", DOMAIN, {}.get, 1, 512) is None
    query = dns.message.make_query("shop.services.test.", "SRV")
    assert respond(dns.message.make_response(query).to_wire(), DOMAIN, {}.get, 1, 512) is None
    many = [ServiceInstance("shop", f"10.0.0.{number}", 80) for number in range(50)]
    short = respond(query.to_wire(), DOMAIN, {"shop": many}.get, 1, 512)
    assert short is not None
    assert dns.message.from_wire(short).flags & dns.flags.TC


async def test_a_resolver_finds_a_service(zk: coordination.Client, path: str) -> None:
    async with ServiceDiscovery(zk, path) as discovery, trio.open_nursery() as nursery:
        for number in range(40):
            await discovery.register(ServiceInstance("shop", f"127.0.0.{number}", 80))
        port = await nursery.start(partial(dns_server.serve, zk, domain="services.test", port=0, base_path=path))
        resolver = dns.asyncresolver.Resolver(configure=False)
        resolver.nameservers, resolver.port = ["127.0.0.1"], port
        assert len(await resolver.resolve("shop.services.test.", "A")) == 40  # the long response forces TCP
        nursery.cancel_scope.cancel()


DEEP = json.loads("[" * 500 + "]" * 500)


def ask(method: str, url: str, record: Any = None, host: str | None = None) -> tuple[int, Any]:
    data = None if record is None else json.dumps(record).encode()
    request = urllib.request.Request(url, data, {"Host": host} if host else {}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=20) as response:
            body = response.read()
            return response.status, json.loads(body) if body else None
    except urllib.error.HTTPError as error:
        with error:
            return error.code, None


async def test_the_routes_of_curators_server(zk: coordination.Client, path: str) -> None:
    shop = {"name": "shop", "id": "1", "address": "10.0.0.1", "port": 80, "payload": {"a": [1]}}
    shop |= {"registrationTimeUTC": 1 << 42, "serviceType": "STATIC"}
    async with trio.open_nursery() as nursery:
        serve = partial(http_server.serve, zk, port=0, base_path=path)
        url = await nursery.start(serve)

        async def call(method: str, route: str, *rest: Any) -> tuple[int, Any]:
            return await trio.to_thread.run_sync(ask, method, url + route, *rest)

        assert await call("GET", "/v1/service") == (200, [])
        assert await call("PUT", "/v1/service/shop/1", shop) == (201, None)
        assert await call("GET", "/v1/service") == (200, [{"name": "shop"}])
        assert await call("GET", "/v1/service/shop") == (200, [shop])
        assert await call("GET", "/v1/service/shop/1") == await call("GET", "/v1/anyservice/shop") == (200, shop)
        wrong = ({"id": "2"}, {"serviceType": "DYNAMIC"}, {"uriSpec": 3}, {"uriSpec": "{a"}, {"address": "\ud800"})
        wrong += ({"payload": [math.nan]}, {"payload": DEEP}, {"registrationTimeUTC": 1 << 63})
        for bad in (*(shop | each for each in wrong), {}, []):
            assert (await call("PUT", "/v1/service/shop/1", bad))[0] == 400
        assert await call("DELETE", "/v1/service/shop/1") == (200, None)
        assert (await call("GET", "/v1/service/shop/1"))[0] == (await call("GET", "/v1/anyservice/shop"))[0] == 404
        assert (await call("GET", "/v1/service", None, "evil.example"))[0] == 400
        assert "/v1/service/{name}/{id}" in (await call("GET", "/openapi.json"))[1]["paths"]
        # Bad data from another client must not hide the other instances.
        for id_, payload in {"a": {"mean": math.nan}, "b": DEEP, "c": "\ud800"}.items():
            await zk.create(f"{path}/odd/{id_}", json.dumps(shop | {"payload": payload}).encode(), makepath=True)
        await zk.create(f"{path}/odd/private", acl=[(31, "digest", "java:x")])
        assert [each["payload"] for each in (await call("GET", "/v1/service/odd"))[1]] == [{"mean": None}, None, "?"]
        nursery.cancel_scope.cancel()


async def test_a_static_instance_ages_from_its_last_registration(zk: coordination.Client, path: str) -> None:
    discovery = ServiceDiscovery(zk, path)
    for id_, time_ms in (("past", 1), ("future", 1 << 42)):
        static = ServiceInstance("shop", "a", id=id_, service_type=ServiceType.STATIC, registration_time_utc=time_ms)
        await discovery.register(static)
    await discovery.register(ServiceInstance("shop", "a", id="permanent", service_type=ServiceType.PERMANENT))
    await discovery.unregister_stale(600_000)
    assert await zk.children(f"{path}/shop") == ["future", "past", "permanent"]
    async with trio.open_nursery() as nursery, zk.watch_children(f"{path}/shop") as changes:
        await nursery.start(partial(http_server.serve, zk, port=0, base_path=path, static_lifetime_ms=100))
        with trio.fail_after(30):
            while await anext(changes) != ["permanent"]:
                pass
        nursery.cancel_scope.cancel()


async def test_a_protected_service_does_not_disturb_the_http_server(zk: coordination.Client, path: str) -> None:
    await zk.create(f"{path}/payroll", acl=[(31, "digest", "team:x")], makepath=True)
    await ServiceDiscovery(zk, path).register(ServiceInstance("shop", "a", id="a", service_type=ServiceType.STATIC))
    async with trio.open_nursery() as nursery:
        url = await nursery.start(partial(http_server.serve, zk, port=0, base_path=path, static_lifetime_ms=100))
        with trio.fail_after(30):
            await zk.wait_until_deleted(f"{path}/shop/a")
        with pytest.raises(urllib.error.HTTPError, match="403") as rejection:
            await trio.to_thread.run_sync(urllib.request.urlopen, f"{url}/v1/service/payroll")
        rejection.value.close()
        nursery.cancel_scope.cancel()


def is_instance(value: bytes) -> bool:
    try:
        decode(value)
    except ValueError:
        return False
    return True


def test_malformed_values_are_not_instances() -> None:
    fields = [b"", b',"uriSpec":{}', b',"uriSpec":"http://x"', b',"address":5', b',"port":"80"', b',"payload":[']
    values = [b'{"name":"s","id":"x"%s}' % field for field in fields]
    assert [is_instance(value) for value in values] == [True, False, False, False, False, False]
    assert not any(map(is_instance, [b"", b"hello", b"\xff", b"[]", b"5", b"null", b"{}", b"[" * 100_000]))


@pytest.mark.parametrize(
    ("service", "asked"),
    [("OrderService", "orderservice"), ("com.acme.shop", "COM.acme.shop"), ("käse", "xn--kse-qla"), ("shop", "shop")],
)
def test_dns_handles_unusual_names_and_instances(service: str, asked: str) -> None:
    instances = [
        ServiceInstance(service, "10.0.0.1", 80, id="i" * 100),
        ServiceInstance(service, "10.0.0.2", 70000, id="a.b"),
        ServiceInstance(service, "web 1", 80),
        ServiceInstance(service, "a..b", 80),
        ServiceInstance(service, "x" * 300, 80),
    ]
    top = Znode("/services", b"", Stat(*range(11)))
    znodes = [top, top._replace(path=f"/services/{'y' * 80}"), top._replace(path=f"/services/{service}/bad")]
    znodes += [top._replace(path=f"/services/{service}/{each.id}", value=encode(each)) for each in instances]
    services = services_of(znodes, "/services")

    def ask(name: str, kind: str) -> dns.message.Message:
        answer = respond(dns.message.make_query(f"{name}.services.test", kind).to_wire(), DOMAIN, services.get, 1, 4096)
        assert answer is not None
        return dns.message.from_wire(answer)

    assert sorted(str(record) for rrset in ask(asked, "A").answer for record in rrset) == ["10.0.0.1", "10.0.0.2"]
    targets = [record.target for rrset in ask(asked, "SRV").answer for record in rrset]
    mine = next(target for target in targets if target.is_subdomain(DOMAIN))
    assert str(ask(str(mine.relativize(DOMAIN)), "A").answer[0][0]) == "10.0.0.1"
    assert ask("none", "A").rcode() == dns.rcode.NXDOMAIN


async def test_registrations_belong_to_their_client(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    reader = ServiceDiscovery(other, path)

    async def ports(name: str) -> list[int | None]:
        return sorted(instance.port or 0 for instance in await reader.query_for_instances(name))

    async with reader:
        async with ServiceDiscovery(zk, path) as discovery:
            for port in (80, 81):  # register again with another port
                for kind in (ServiceType.DYNAMIC, ServiceType.DYNAMIC_SEQUENTIAL):
                    name = kind.value.lower()
                    await discovery.register(ServiceInstance(name, "10.0.0.1", port, id="host1", service_type=kind))
            await lose_session(zk)
            with trio.fail_after(10):
                while await ports("dynamic") != [81] or await ports("dynamic_sequential") != [81]:
                    pass
            await reader.register(ServiceInstance("dynamic", "10.0.0.1", 82, id="host1"))
        assert (await ports("dynamic"), await ports("dynamic_sequential")) == ([82], [])


async def test_a_restarted_instance_starts_without_errors(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    discovery = ServiceDiscovery(other, path)
    old = await discovery.register(ServiceInstance("shop", "10.0.0.1", 80, id="host1"))
    async with ServiceProvider(ServiceDiscovery(zk, path), "shop") as provider:
        for _ in range(2):
            provider.note_error(old)
        assert provider.get_instance() is None
        await discovery.register(ServiceInstance("shop", "10.0.0.2", 80, id="host1"))
        with trio.fail_after(10):
            while (found := provider.get_instance()) is None:
                await zk.exists(path)
        assert found.address == "10.0.0.2"
