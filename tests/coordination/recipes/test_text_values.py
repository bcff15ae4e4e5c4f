"""The constructor of a recipe encodes a `str`. Any other call rejects it, and names the argument."""

import pytest

import coordination
from coordination import Create, Set, recipes


@pytest.mark.parametrize(
    "recipe",
    [
        recipes.Election,
        recipes.Lock,
        recipes.SimpleLock,
        recipes.Party,
        recipes.PersistentNode,
        lambda zk, path, value: recipes.Semaphore(zk, path, 2, value),
    ],
)
async def test_a_recipe_stores_a_str_as_utf8(recipe, zk: coordination.Client, path: str) -> None:
    async with recipe(zk, path, "zürich"):
        znodes = [path]
        for parent in znodes:
            znodes += [f"{parent}/{name}" for name in await zk.children(parent)]
        assert "zürich".encode() in [(await zk.get(znode))[0] for znode in znodes]


async def test_any_other_call_names_the_argument_that_must_be_bytes(zk: coordination.Client, path: str) -> None:
    node = recipes.PersistentNode(zk, path, b"kept")
    queues = recipes.Queue, recipes.PriorityQueue, recipes.DelayQueue, recipes.LockingQueue
    for argument, call in [
        ("value", zk.create(path, "secret")),
        ("value", zk.create(path, "secret", container=True)),
        ("value", zk.create2(path, "secret")),
        ("value", zk.set(path, "secret")),
        ("value", zk.multi([Create(path, "secret")])),
        ("value", zk.multi([Set(path, "secret")])),
        ("value", node.set("secret")),
        *(("value", queue(zk, path).offer("secret")) for queue in queues),
        ("data", recipes.MasterWorker(zk, path, "host1").submit("task", "secret")),
        ("password", coordination.close_session(zk.hosts, zk.session_id, "secret")),
    ]:
        with pytest.raises(TypeError, match=rf"^`{argument}` must be bytes, not str; pass {argument}\.encode\(\)$"):
            await call
    assert (node.value, await zk.exists(path)) == (b"kept", None)


@pytest.mark.parametrize("value", [None, bytearray(b"a"), memoryview(b"a")])
async def test_other_values_of_kazoo_are_accepted(value, zk: coordination.Client, path: str) -> None:
    await zk.create(path, value, makepath=True)
    assert (await zk.get(path))[0] == (value or b"")
