"""Injects random faults into an ensemble under load, and checks its guarantees from the client side.

    python -m bench.ensemble_faults                        # three members, 60 seconds
    python -m bench.ensemble_faults --java 2 --observers 1 # two of the voters are Apache ZooKeeper
    python -m bench.ensemble_faults --reconfig             # members also leave, rejoin and change their role
    python -m bench.ensemble_faults --seed 4711            # repeat the choices of an earlier run

Stock clients (kazoo) write while members are killed, paused, stopped and restarted. The script checks that:

* no acknowledged write is lost, and no znode reappears after an acknowledged delete;
* a client reads its own writes, whichever member it is connected to;
* no session of a live client expires, each has its ephemeral znode, and closed sessions have none;
* all members hold the same tree at the end, and again after all have been restarted.
"""

import argparse
import logging
import random
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, KazooException, NoNodeError
from kazoo.protocol.states import KazooState

from coordination.testing import apache
from coordination.testing.server import member_command

TICK_MS = 200
SESSION_TIMEOUT_S = 30.0
WINDOW = 8
"""The number of creates that each client keeps in flight."""
KEPT = 40
"""The number of znodes that each client keeps; it deletes older ones."""
SETTLE_S = 60.0
RECONFIG_SETTINGS = {
    "reconfigEnabled": "true",
    "DigestAuthenticationProvider.superDigest": "super:D/InIHSb7yEEbrWz8b9l71RjZJU=",  # its password is `test`
}


class Broken(Exception):
    """The ensemble has violated one of ZooKeeper's guarantees."""


@contextmanager
def connected(hosts: str) -> Iterator[KazooClient]:
    client = KazooClient(hosts, timeout=SESSION_TIMEOUT_S)
    client.start(SETTLE_S)
    try:
        yield client
    finally:
        client.stop()
        client.close()


class Writer(threading.Thread):
    """A client thread that writes, reads back, and records which writes were acknowledged."""

    def __init__(self, number: int, hosts: str) -> None:
        super().__init__(name=f"writer {number}", daemon=True)
        self.home = f"/writers/{number}"
        self.ephemeral = f"/ephemerals/{number}"
        self.client = KazooClient(hosts, timeout=SESSION_TIMEOUT_S, randomize_hosts=True)
        self.client.add_listener(self._state_changed)
        self.stopping = threading.Event()
        self.created: set[int] = set()
        """The znodes whose create was acknowledged and for which no delete has been sent."""
        self.deleted: set[int] = set()
        self.value = 0
        """The last value of this client's counter znode that was acknowledged."""
        self.writes = self.unknown = 0
        self.failure: BaseException | None = None

    def _state_changed(self, state: str) -> None:
        if state == KazooState.LOST and not self.stopping.is_set():
            self.failure = Broken(f"{self.name}: its session expired although the client is alive")

    def run(self) -> None:
        try:
            self.client.start(SETTLE_S)
            for path, ephemeral in ((self.home, False), (self.ephemeral, True)):
                self.client.retry(self.client.create, path, b"0", ephemeral=ephemeral, makepath=True)
            number = 0
            while not self.stopping.is_set() and self.failure is None:
                self._write(range(number + 1, number + WINDOW + 1))
                number += WINDOW
                self._read()
        except BaseException as error:
            self.failure = self.failure or error

    def _write(self, numbers: Sequence[int]) -> None:
        client, sent = self.client, []
        for number in numbers:
            sent.append((number, "created", client.create_async(f"{self.home}/{number}", b"x" * 50)))
            sent.append((number, "value", client.set_async(self.home, b"%d" % number)))
            if number - KEPT in self.created:
                self.created.discard(number - KEPT)
                sent.append((number - KEPT, "deleted", client.delete_async(f"{self.home}/{number - KEPT}")))
        for number, what, result in sent:
            try:
                result.get(SETTLE_S)
            except ConnectionLoss:
                self.unknown += 1
                continue
            except NoNodeError:
                raise Broken(f"{self.home}/{number} was created, and is gone when it is to be deleted") from None
            self.writes += 1
            if what == "value":
                self.value = number
            else:
                (self.created if what == "created" else self.deleted).add(number)

    def _read(self) -> None:
        with suppress(ConnectionLoss):
            found = int(self.client.get(self.home)[0])
            if found < self.value:
                raise Broken(f"{self.name} reads {found} after {self.value} was acknowledged to it")

    def check(self, reader: KazooClient) -> None:
        """Raise `Broken` unless `reader` sees all of this client's acknowledged writes and its ephemeral znode."""
        children = {int(name) for name in reader.get_children(self.home)}
        if lost := self.created - children:
            raise Broken(f"{self.home}: lost {sorted(lost)}")
        if undead := self.deleted & children:
            raise Broken(f"{self.home}: deleted and still there {sorted(undead)}")
        if (found := int(reader.get(self.home)[0])) < self.value:
            raise Broken(f"{self.home} holds {found}, and {self.value} was acknowledged")
        owner = reader.exists(self.ephemeral)
        if owner is None or owner.ephemeralOwner != self.client.client_id[0]:
            raise Broken(f"{self.ephemeral} is {owner}, and its session {self.client.client_id[0]:x} lives")


# --- faults


def kill(member: apache.Member, chance: random.Random) -> None:
    member.kill()
    time.sleep(chance.choice((0, 0.2, 2)))
    member.start()


def stop(member: apache.Member, chance: random.Random) -> None:
    member.stop()
    member.start()


def pause(member: apache.Member, chance: random.Random) -> None:
    member.pause()
    time.sleep(chance.choice((0.1, 0.5, 2)))  # the sync limit is 1 s
    member.resume()


Fault = Callable[[apache.Member, random.Random], None]
FAULTS: tuple[Fault, ...] = (kill, kill, pause, pause, stop)


def one_fault(ensemble: apache.Ensemble, admin: Admin | None, chance: random.Random) -> str:
    """Inject a random fault into the leader or into up to three random members, and return its description."""
    members = list(ensemble.members)
    what, is_change = chance.choice(FAULTS), False
    if admin is not None and chance.random() < 0.5:
        what, is_change = chance.choice((admin.remove_and_add, admin.change_role, admin.replace)), True
    if chance.random() < 0.4:
        with suppress(LookupError):
            members = [ensemble.leader()]
    hit = chance.sample(members, chance.choice((1, 1, 1, 2, 3)) if len(members) > 2 and not is_change else 1)
    threads = [threading.Thread(target=what, args=(member, random.Random(chance.random()))) for member in hit]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return f"{what.__name__} {'+'.join(str(ensemble.members.index(member) + 1) for member in hit)}"


class Admin:
    """A client that changes the ensemble's membership with `reconfig`."""

    def __init__(self, ensemble: apache.Ensemble) -> None:
        self._ensemble = ensemble
        self.client = KazooClient(ensemble.connect, timeout=SESSION_TIMEOUT_S)
        self.client.start(SETTLE_S)
        self.client.add_auth("digest", "super:test")
        lines = [line for line in ensemble.members[0].settings.splitlines() if line.startswith("server.")]
        self._lines = dict(zip(ensemble.members, lines, strict=True))

    def _reconfigure(self, joining: str | None, leaving: str | None) -> None:
        """Send a `reconfig`, and retry while it is rejected because another is in progress or there is no quorum."""
        end = time.monotonic() + SETTLE_S
        while True:
            try:
                self.client.reconfig(joining, leaving, None)
                return
            except KazooException as error:
                if time.monotonic() > end:
                    raise Broken(f"reconfig of {joining or leaving} is still rejected: {error!r}") from None
                time.sleep(0.1)

    def _number(self, member: apache.Member) -> str:
        return str(self._ensemble.members.index(member) + 1)

    def _line(self, member: apache.Member, role: str = "") -> str:
        line = self._lines[member]
        return f"{line.removesuffix(':observer')}:{role};{member.port}" if role else f"{line};{member.port}"

    def remove_and_add(self, member: apache.Member, chance: random.Random) -> None:
        """Remove a member from the configuration and add it again, without restarting it."""
        self._reconfigure(None, self._number(member))
        time.sleep(chance.choice((0, 1)))
        self._reconfigure(self._line(member), None)

    def change_role(self, member: apache.Member, chance: random.Random) -> None:
        """Turn a voter into an observer or an observer into a voter, and then back."""
        self._reconfigure(self._line(member, "participant" if ":observer" in self._lines[member] else "observer"), None)
        time.sleep(chance.choice((0, 1)))
        self._reconfigure(self._line(member), None)

    def replace(self, member: apache.Member, chance: random.Random) -> None:
        """Kill a member and delete its data, then start it empty and add it to the configuration again."""
        member.kill()
        self._reconfigure(None, self._number(member))
        shutil.rmtree(member.data_dir / "version-2")
        for file in member.config.parent.glob("zoo.cfg.*"):
            file.unlink()
        member.config.write_text(member.settings)
        member.start()
        member.await_ready()
        self._reconfigure(self._line(member), None)


# --- checks


Tree = dict[str, tuple[object, ...]]


def read_tree(member: apache.Member) -> Tree:
    """Return the data and Stat of every znode on one member, by path."""
    tree: Tree = {}
    with connected(member.connect) as client:
        client.sync("/")
        paths = ["/"]
        while paths:
            asked = [(path, client.get_async(path), client.get_children_async(path)) for path in paths]
            paths = []
            for path, node, children in asked:
                data, stat = node.get()
                if not path.startswith("/zookeeper"):
                    tree[path] = data, *stat
                paths += [f"{path.rstrip('/')}/{name}" for name in children.get()]
    return tree


def compare_trees(ensemble: apache.Ensemble) -> int:
    trees = [read_tree(member) for member in ensemble.members]
    for number, tree in enumerate(trees[1:], 2):
        for path in sorted(trees[0].keys() | tree.keys()):
            if trees[0].get(path) != tree.get(path):
                raise Broken(f"{path} differs:\n  member 1: {trees[0].get(path)}\n  member {number}: {tree.get(path)}")
    return len(trees[0])


def run(
    ensemble: apache.Ensemble,
    seed: int,
    seconds: float,
    clients: int,
    say: Callable[[str], None],
    *,
    with_reconfig: bool = False,
) -> None:
    """Run the writers and inject faults for `seconds`, then check the ensemble. Raise `Broken` on a violation."""
    chance = random.Random(seed)
    admin = Admin(ensemble) if with_reconfig else None
    writers = [Writer(number, ensemble.connect) for number in range(clients)]
    for writer in writers:
        writer.start()
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        before = sum(writer.writes for writer in writers)
        what = one_fault(ensemble, admin, chance)
        time.sleep(chance.choice((0.1, 0.5, 2)))
        say(f"{what}: {sum(writer.writes for writer in writers) - before} writes")
        if failed := next((writer.failure for writer in writers if writer.failure), None):
            raise failed
    for member in ensemble.members:
        member.await_ready()
    for writer in writers:
        writer.stopping.set()
    for writer in writers:
        writer.join(SETTLE_S)
        if writer.failure is not None or writer.is_alive():
            raise writer.failure or Broken(f"{writer.name} does not end")
    znodes = compare_trees(ensemble)
    for member in ensemble.members:
        with connected(member.connect) as reader:
            reader.sync("/")
            for writer in writers:
                writer.check(reader)
    for writer in writers:
        writer.client.stop()
        writer.client.close()
    ensemble.restart()
    compare_trees(ensemble)
    for member in ensemble.members:
        with connected(member.connect) as reader:
            reader.sync("/")
            if left := reader.get_children("/ephemerals"):
                raise Broken(f"ephemerals of sessions that have ended: {left}")
    written, unknown = sum(writer.writes for writer in writers), sum(writer.unknown for writer in writers)
    say(f"{written} writes acknowledged, {unknown} unknown, {znodes} znodes equal on {len(ensemble.members)} members")


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=60, help="duration of the run (default: 60)")
    parser.add_argument("--seed", type=int, help="seed for the faults (default: random)")
    parser.add_argument("--voters", type=int, default=3)
    parser.add_argument("--observers", type=int, default=0)
    parser.add_argument("--java", type=int, default=0, help="number of Apache ZooKeeper members (default: 0)")
    parser.add_argument("--clients", type=int, default=6)
    parser.add_argument("--reconfig", action="store_true", help="also change the membership")
    options = parser.parse_args(argv)
    seed = random.SystemRandom().randrange(1 << 31) if options.seed is None else options.seed
    say: Callable[[str], None] = lambda text: print(text, flush=True)  # noqa: E731
    say(f"seed {seed}")
    ours = options.voters + options.observers - options.java
    programs = [apache.java_command] * options.java + [member_command] * ours
    # Keep few txns in memory, so that a returning member often needs a snapshot, and take snapshots often.
    settings = {"syncLimit": "5", "initLimit": "25", "commitLogCount": "500", "snapCount": "2000", **RECONFIG_SETTINGS}
    logging.getLogger("kazoo").setLevel(logging.CRITICAL)  # kazoo logs every lost connection
    with apache.ensemble(
        options.voters, observers=options.observers, tick_time_ms=TICK_MS, settings=settings, program=programs
    ) as ensemble:
        try:
            run(ensemble, seed, options.seconds, options.clients, say, with_reconfig=options.reconfig)
        except Exception as error:
            say(f"FAILED: {error!r}; again with --seed {seed}")
            for number, member in enumerate(ensemble.members, 1):
                say(f"--- member {number}\n{member.output.read_text()[-4000:]}")
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
