"""A program for `explore` that uses one of our recipes: `recipes_program.py RECIPE [check]`.

The instances append their steps to one journal. The check demands exact results unless an instance was interrupted by a
crash or an expiry, which leaves the step in progress in doubt.
"""

import math
import os
import sys
from pathlib import Path

import trio

import coordination
from coordination import recipes

ME = os.environ["BROKERDEMO_INSTANCE"]
JOURNAL = Path("journal")


def log(text):
    with JOURNAL.open("a") as journal:
        journal.write(f"{text}\n")


def logged(prefix):
    return [line for line in JOURNAL.read_text().splitlines() if line.startswith(prefix)]


async def exclusive(grant):
    async with grant:
        log("section begins")
        await trio.sleep(0.05)
        log("section ends")


async def count(zk):
    while len(logged(f"added {ME}")) < 2:
        log("adding")
        await recipes.Counter(zk, "/counter").add(1)
        log(f"added {ME}")


async def queue(zk):
    items = recipes.Queue(zk, "/queue")
    await items.offer(ME.encode())
    while item := await items.poll():
        log(f"took {item.decode()}")


async def locking_queue(zk):
    items = recipes.LockingQueue(zk, "/queue")
    await items.offer(ME.encode())
    while await items.size():
        with trio.move_on_after(1) as waiting:
            async with items.take() as item:
                waiting.deadline = math.inf  # a cancelled block would return its item to the queue
                await trio.lowlevel.checkpoint()  # the deadline may have passed during the claim
                log(f"took {item.value.decode()}")


async def member(zk):
    async with recipes.Party(zk, "/party", ME.encode()), recipes.PersistentNode(zk, f"/up/{ME}"):
        await trio.sleep_forever()


RECIPES = {
    "Lock": lambda zk: exclusive(recipes.Lock(zk, "/lock")),
    "SimpleLock": lambda zk: exclusive(recipes.SimpleLock(zk, "/lock")),
    "WriteLock": lambda zk: exclusive(recipes.ReadWriteLock(zk, "/lock").write()),
    "Semaphore": lambda zk: exclusive(recipes.Semaphore(zk, "/lock", 1)),
    "Election": lambda zk: exclusive(recipes.Election(zk, "/lock", ME.encode())),
    "Counter": count,
    "Queue": queue,
    "LockingQueue": locking_queue,
    "Party": member,
}


async def work(zk, recipe):
    log("started")
    session_id = zk.session_id
    await RECIPES[recipe](zk)
    await zk.sync("/")  # notice an expiry
    if zk.session_id != session_id:
        log("started a new session")


async def check(zk, recipe):
    assert logged("started"), "no instance has run"
    is_interrupted, taken = len(logged("started")) > 2, sorted(logged("took"))
    if recipe == "Counter":
        assert len(logged("added")) <= await recipes.Counter(zk, "/counter").get() <= len(logged("adding"))
    elif recipe.endswith("Queue"):
        assert is_interrupted or taken == ["took 1", "took 2"], taken
        assert recipe == "Queue" or set(taken) == {"took 1", "took 2"}, taken
    elif recipe == "Party":
        assert len(await zk.children("/party")) == len(await zk.children("/up")) == 2
    else:
        assert is_interrupted or logged("section") == ["section begins", "section ends"] * 2, logged("section")


async def main():
    async with coordination.connect(os.environ["ZOOKEEPER_CONNECT"]) as zk:
        await (check if sys.argv[2:] else work)(zk, sys.argv[1])


if __name__ == "__main__":
    trio.run(main)
