"""Bugs of the recipes and the client that the simulation must find."""

from tests.simulation.breakages import Breakage

STATE = "coordination.client.connection_state"
EXACTLY_ONCE = "coordination.client.exactly_once"
BASE, BARRIER, LOCK = "coordination.recipes.base", "coordination.recipes.barrier", "coordination.recipes.lock"
LEASE, QUEUE = "coordination.recipes.lease", "coordination.recipes.queue"
COUNTER, MASTER_WORKER = "coordination.recipes.counter", "coordination.recipes.master_worker"

BREAKAGES = {
    # The server deletes an empty container.
    "queue-trusts-reused-names": Breakage(
        QUEUE, {"[same_parent, Delete(path)]": "[Delete(path)]", "listing.used_s + AWAY_S": "math.inf"}
    ),
    "queue-is-a-container": Breakage(
        QUEUE,
        {'exactly_once(zk, [Create(directory), Set(directory, b"")])': "zk.ensure_path(directory, container=True)"},
    ),
    # A task is finished and submitted again.
    "worker-trusts-reused-names": Breakage(MASTER_WORKER, {" and zxid in (None, tasks[name].stat.czxid)": ""}),
    # A holder acts after its session may have expired.
    "cut-off-worker-keeps-tasks": Breakage(MASTER_WORKER, {" if self._may_work() else {}": ""}),
    "block-waits-for-expiry": Breakage(STATE, {"self._lifetime_s = lifetime_s": "self._lifetime_s = lambda: math.inf"}),
    "command-outlives-lock": Breakage(STATE, {" - limit.connected_margin_s": ""}),
    # An undo takes back more than its own effect, or less.
    "cancelled-renewal-gives-lease-away": Breakage(LEASE, {"max(previous_end_ms - executed.time_ms, 0)": "0"}),
    "cancelled-write-is-not-withdrawn": Breakage(
        EXACTLY_ONCE,
        {
            "            withdraws = too_large is not None or caller_is_cancelled()\n": (
                "            if caller_is_cancelled():\n                return None\n"
            )
        },
    ),
    "cancelled-addition-stays": Breakage(COUNTER, {"stat.version)], undo)": "stat.version)])"}),
    "cancelled-take-loses-item": Breakage(
        QUEUE, {"if item is None:\n            return\n": "if True:\n            return\n"}
    ),
    "cancelled-offer-stays": Breakage(QUEUE, {"sequence=True)], take_back)": "sequence=True)])"}),
    "cancelled-lock-keeps-znode": Breakage(BASE, {", lambda executed: own(executed)._take_back()": ""}),
    "cancelled-offer-removes-claimed-item": Breakage(QUEUE, {", *unclaimed(paths.name_of(executed.created))": ""}),
    # A timer assumes loopback.
    "delay-queue-timer-cancels-read": Breakage(
        QUEUE,
        {
            "            while True:\n                children = await changes.read()\n": (
                "            children = None\n"
                "            while True:\n"
                "                with trio.move_on_after(self._next_due_s(children[0] if children else [])):\n"
                "                    children = await anext(changes)\n"
            ),
            "                        await changes.wait()": "                        pass",
        },
    ),
    # A state changes twice between two reads.
    "barrier-set-again-keeps-waiters": Breakage(BARRIER, {" and stat.czxid == first.czxid": ""}),
    "rounds-overlap": Breakage(BARRIER, {"[*checks, Create(": "[Create("}),
    # Another program uses the path.
    "reader-ignores-other-locks": Breakage(LOCK, {"if not is_reader(name)": "if name.startswith(WRITE)"}),
    "deleted-master-ends-participant": Breakage(MASTER_WORKER, {"with suppress(NoNodeError):": "with suppress():"}),
}
