"""Tests the student's session timeout: every broker must survive a short pause, and a hung leader must be detected."""

from typing import Any

from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.exercise.judge import Trial
from brokerdemo.exercise.texts import Failed
from brokerdemo.scenario import NotInTime

BEFORE_MS = 6_000
ACCEPTED_MS = 3_000
BUSY_MS = 500

CLUSTER = UpOptions(brokers=3, load_per_s=100, session_timeout_ms=BEFORE_MS)


async def check(trial: Trial) -> dict[str, Any]:
    cluster = trial.cluster
    timeout_ms = int(await cluster.config.in_force("cluster", "session.timeout.ms"))
    if timeout_ms > ACCEPTED_MS:
        raise Failed("too_long", timeout_ms=timeout_ms, accepted_ms=ACCEPTED_MS)
    await cluster.heal()
    begin = await cluster.now()
    for broker in trial.rng.sample(cluster.brokers, len(cluster.brokers)):
        trial.report(f"broker {broker} is paused for {BUSY_MS} ms")
        fault = await cluster.pause(broker, for_=f"{BUSY_MS}ms")
        await cluster.event("fault_healed", fault=fault.id)
    if lost := [event for event in await cluster.events(since=begin) if event["event"] == "broker_lost"]:
        raise Failed("too_short", broker=lost[0]["broker"], busy_ms=BUSY_MS, timeout_ms=timeout_ms)
    if (silent_ms := BUSY_MS + timeout_ms // 3) > timeout_ms:  # the brokers survived only by chance
        raise Failed("too_close", timeout_ms=timeout_ms, busy_ms=BUSY_MS, silent_ms=silent_ms)
    trial.report("a leader hangs")
    async with cluster.paused("leader:demo/0") as fault:
        try:
            await cluster.event("broker_lost", broker=fault.target, within=f"{2 * BEFORE_MS}ms")
        except NotInTime:
            raise Failed("not_noticed", timeout_ms=timeout_ms) from None
        noticed_ms = (await cluster.timeline(fault.id))["stages_ms"]["detected"]
    return {"noticed_ms": f"{noticed_ms:.0f}", "busy_ms": BUSY_MS}
