"""Each kind of outage is held for some time, to see which of your alert rules fire."""

import sys
from collections.abc import Awaitable, Callable
from typing import Literal

import trio

from brokerdemo.common.durations import parse_ms
from brokerdemo.scenario import Cluster, scenario

CONTROL_S = 20
"""How long the load runs before the first fault, to show the rules that fire without one."""


def victims(cluster: Cluster) -> list[int]:
    """Return the brokers, with the leaders of the load first. The controller is last, as Kafka's is rarely a broker."""
    leaders = {partition["leader"] for partition in cluster.view.topic("__prober").values()}
    return sorted(cluster.brokers, key=lambda broker: (broker not in leaders, broker == cluster.view.controller))


async def kill(cluster: Cluster, hold_s: float) -> None:
    await cluster.kill(victims(cluster)[0])
    await trio.sleep(hold_s)


async def pause(cluster: Cluster, hold_s: float) -> None:
    await cluster.pause(victims(cluster)[0])
    await trio.sleep(hold_s)


async def cut(cluster: Cluster, hold_s: float) -> None:
    async with cluster.cut(victims(cluster)[0], "clients"):
        await trio.sleep(hold_s)


async def restart(cluster: Cluster, _hold_s: float) -> None:
    await cluster.restart("all", rolling=True, within="3m")


async def kill_two(cluster: Cluster, hold_s: float) -> None:
    others = [broker for broker in victims(cluster) if broker != cluster.view.controller]
    await cluster.kill_together(*others[:2])
    await trio.sleep(hold_s)


async def stall(cluster: Cluster, hold_s: float) -> None:
    """The only reader hangs without leaving its group. Its successor has to wait for its session timeout."""
    await cluster.readers.kill()
    await trio.sleep(hold_s)
    await cluster.readers.add()


FAULTS: dict[str, tuple[str, Callable[[Cluster, float], Awaitable[None]]]] = {
    "kill": ("kill a leader", kill),
    "pause": ("pause a leader", pause),
    "cut": ("cut from its clients", cut),
    "restart": ("rolling restart", restart),
    "kill-two": ("lose two brokers", kill_two),
    "stall": ("stalled consumer", stall),
}
Name = Literal[*FAULTS]


@scenario(
    brokers=3,
    settings={"min.insync.replicas": "2"},
    load="300/s",
    readers=1,
    away=2,
    timeout="24h",
    needs=["alerts", "kill", "pause", "restart"],
)
async def outages(cluster: Cluster, hold: str = "45s", faults: tuple[Name, ...] = ()) -> None:
    """Six faults, one after the other, show when your alert rules would have paged you.

    Run it with `--alerts rules.yaml`. A leader is killed, paused and cut from its clients, all brokers are restarted,
    two are lost, and the consumer stops reading. A restart takes 10 s, and each other fault lasts for `--vary
    hold=45s`. Then the cluster is healed, and the alerts get time to clear. `--vary faults=kill+stall` chooses among
    `kill`, `pause`, `cut`, `restart`, `kill-two` and `stall`. An external cluster gets no cut.

    The load of 300 records a second goes to `__prober`. Its reader commits every 5 s, so a lag of 1,500 is normal.

    Watch for: a blind spot is a fault that has hurt clients without an alert, and noise is an alert without harm.
    """
    hold_s = parse_ms(hold) / 1000
    await trio.sleep(min(hold_s, CONTROL_S))
    for name in faults or [name for name in FAULTS if name != "cut" or not cluster.external]:
        label, inject = FAULTS[name]
        await cluster.refresh()
        await cluster.mark(label)
        print(f"  {label} ...", file=sys.stderr)
        await inject(cluster, hold_s)
        await cluster.heal()
        await cluster.readers.caught_up()
        await cluster.alerts(cleared=True)
