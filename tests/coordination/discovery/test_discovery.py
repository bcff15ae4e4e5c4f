"""Tests for registering, finding and choosing service instances."""

from dataclasses import replace

import trio

import coordination
from coordination.discovery import (
    DownInstancePolicy,
    RoundRobinStrategy,
    ServiceCache,
    ServiceDiscovery,
    ServiceInstance,
    ServiceProvider,
    ServiceType,
    StickyStrategy,
)
from coordination.recipes import Kind
from tests.steady_clock import steady_clock  # noqa: F401 (fixture)


async def test_instances_appear_change_and_vanish(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    theirs = ServiceDiscovery(other, path)
    async with ServiceCache(theirs, "shop") as cache:
        changes = cache.changes()
        async with ServiceDiscovery(zk, path) as discovery:
            one = await discovery.register(ServiceInstance("shop", "10.0.0.1", 80))
            assert one.registration_time_utc > 0
            stays = await discovery.register(ServiceInstance("shop", "b", service_type=ServiceType.PERMANENT))
            await zk.create(f"{path}/shop/no-instance", b"{")
            new = replace(one, payload="new")
            await discovery.update(new)
            with trio.fail_after(10):
                told = [await anext(changes), await anext(changes)]
                # A cache that finds both instances at once reports them in the order of their random ids.
                assert (Kind.ADDED, one) in told or (Kind.ADDED, new) in told
                while cache.instances() != sorted([new, stays], key=lambda instance: instance.id):
                    await anext(changes)
            assert await theirs.query_for_names() == ["shop"]
            assert len(await theirs.query_for_instances("shop")) == 2
            assert await theirs.query_for_instance("shop", one.id) == new
        assert await theirs.query_for_instances("shop") == [stays]
        await theirs.unregister(stays)
        assert await theirs.query_for_instances("shop") == await theirs.query_for_instances("none") == []


async def test_instances_are_reregistered_after_session_loss(
    zk: coordination.Client, other: coordination.Client, path: str
) -> None:
    async with ServiceDiscovery(zk, path) as discovery, ServiceCache(ServiceDiscovery(other, path), "shop") as cache:
        changes = cache.changes()
        await discovery.register(ServiceInstance("shop", "a"))
        await discovery.register(ServiceInstance("shop", "b", service_type=ServiceType.DYNAMIC_SEQUENTIAL))
        with trio.fail_after(20):
            assert [(await anext(changes)).kind for _ in range(2)] == [Kind.ADDED] * 2
            await coordination.close_session(zk.hosts, zk.session_id, zk.session_password)
            assert sorted([(await anext(changes)).kind.value for _ in range(4)]) == ["added"] * 2 + ["removed"] * 2
    assert await ServiceDiscovery(other, path).query_for_instances("shop") == []


async def test_a_registration_with_lost_replies(
    other: coordination.Client, unlucky: coordination.Client, path: str
) -> None:
    async with ServiceDiscovery(unlucky, path) as discovery:
        shop = await discovery.register(ServiceInstance("shop", "a"))
        await discovery.update(replace(shop, payload=1))
        assert await ServiceDiscovery(other, path).query_for_instances("shop") == [replace(shop, payload=1)]
    assert await ServiceDiscovery(other, path).query_for_instances("shop") == []


async def test_a_provider_skips_failing_instances(zk: coordination.Client, path: str) -> None:
    async with ServiceDiscovery(zk, path) as discovery:
        for id_ in ("a", "b", "c", "filtered"):
            await discovery.register(ServiceInstance("shop", "x", id=id_))
        await discovery.register(ServiceInstance("shop", "x", id="disabled", enabled=False))
        policy = DownInstancePolicy(timeout_ms=100, error_threshold=2)
        async with ServiceProvider(
            discovery, "shop", filters=[lambda instance: instance.id != "filtered"], down_instance_policy=policy
        ) as provider:

            def ids() -> list[str]:
                return [instance.id for instance in provider.get_all_instances()]

            picked = [provider.get_instance() for _ in range(4)]
            assert [instance.id for instance in picked if instance] == ["a", "b", "c", "a"]
            assert picked[1] is not None
            provider.note_error(picked[1])
            assert ids() == ["a", "b", "c"]
            provider.note_error(picked[1])
            assert ids() == ["a", "c"]
            await trio.sleep(0.11)  # wait for the policy's timeout
            assert ids() == ["a", "b", "c"]
        async with ServiceProvider(discovery, "none") as provider:
            assert provider.get_instance() is None


def test_sticky_strategy_keeps_its_instance_while_available() -> None:
    a, b, c = (ServiceInstance("shop", "x", id=id_) for id_ in "abc")
    sticky = StickyStrategy(RoundRobinStrategy())
    assert [sticky(instances).id for instances in ([a, b], [b, a, c], [b, c], [a, b, c])] == ["a", "a", "c", "c"]
