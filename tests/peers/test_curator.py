"""Curator in Java and this project's Python client share services, locks and semaphores on the coordination server."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

import coordination
from coordination.discovery import ServiceCache, ServiceDiscovery, ServiceInstance
from coordination.recipes import Lock, Semaphore
from coordination.testing import apache, server

pytestmark = pytest.mark.peers

LIBRARIES = (("org.apache.curator", "curator-x-discovery", "5.7.1"),)
PROGRAM = Path(__file__).with_name("CuratorDiscovery.java")


@pytest.fixture(scope="module")
def jars() -> Path:
    reason = apache.why_unavailable()
    if reason:
        pytest.skip(reason)
    return apache.fetch(apache.cache_dir().with_name("curator-5.7.1"), LIBRARIES)


@pytest.fixture
def ours() -> Iterator[server.Server]:
    with server.serve() as running:
        yield running


async def test_java_and_python_programs_see_each_other(ours: server.Server, jars: Path) -> None:
    command = ["java", "-cp", f"{jars}/*", str(PROGRAM), ours.connect, "/services"]
    async with coordination.connect(ours.connect) as zk, ServiceDiscovery(zk) as discovery:
        for number, payload in enumerate(("text", 5, 1 << 40, ["a", 1], {"k": [1]}, None)):
            uri = "{scheme}://{address}/{id}"
            await discovery.register(ServiceInstance("shop", "10.0.0.1", id=str(number), payload=payload, uri_spec=uri))
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as java:  # noqa: ASYNC220
            assert java.stdin is not None
            assert java.stdout is not None
            async with ServiceCache(discovery, "shop") as cache:
                changes = cache.changes()
                with trio.fail_after(60):
                    while (found := await anext(changes)).instance.id != "java":
                        pass
                assert (found.instance.payload, found.instance.build_uri()) == ("from Java", "http://10.0.0.2:81")
                said, _ = await trio.to_thread.run_sync(java.communicate, "shop\n")
                with trio.fail_after(10):
                    while (await anext(changes)).kind.value != "removed":
                        pass
    payloads = ["text", "5", "1099511627776", "[a, 1]", "{k=[1]}", "null"]
    lines = [f"{number} http://10.0.0.1/{number} {payload}" for number, payload in enumerate(payloads)]
    assert said.splitlines()[0] == "registered"
    assert sorted(said.splitlines()[1].split(";")) == ["", *lines]


async def test_java_and_python_programs_take_turns(ours: server.Server, jars: Path) -> None:
    """Both programs increment a znode with a read and a write, so an update is lost if both hold the lock at once."""
    rounds = 40
    command = ["java", "-cp", f"{jars}/*", str(PROGRAM.with_name("CuratorLocks.java")), ours.connect, str(rounds)]
    async with coordination.connect(ours.connect) as zk:
        for kind in ("lock", "semaphore"):
            await zk.create(f"/{kind}-count", b"0")
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as java:  # noqa: ASYNC220
            assert java.stdout is not None
            assert await trio.to_thread.run_sync(java.stdout.readline) == "ready\n"

            async def count_up(kind: str) -> None:
                for _ in range(rounds):
                    async with Lock(zk, "/lock") if kind == "lock" else Semaphore(zk, "/semaphore", 1):
                        count = int((await zk.get(f"/{kind}-count"))[0])
                        await zk.set(f"/{kind}-count", b"%d" % (count + 1))

            with trio.fail_after(90):
                async with trio.open_nursery() as nursery:
                    for kind in ("lock", "semaphore"):
                        nursery.start_soon(count_up, kind)
                assert await trio.to_thread.run_sync(java.wait) == 0
        assert [(await zk.get(f"/{kind}-count"))[0] for kind in ("lock", "semaphore")] == [b"%d" % (2 * rounds)] * 2
