"""Chooses the commands that bring a cluster's processes back."""

from collections.abc import Collection, Mapping, Sequence

from brokerdemo.cluster.health import state_of
from brokerdemo.common.events import JSON
from brokerdemo.common.suggestions import suggest
lazy from brokerdemo.cluster.replies import Status


def harmful_leaders(status: Status) -> dict[int, bool]:
    """Return the brokers whose election would make other replicas delete records, and whether each is running."""
    return {broker["id"]: broker["pid"] is not None for broker in status["brokers"] if broker.get("endangers_records")}


def paused_servers(status: Status) -> list[str]:
    """Return the names of the paused coordination servers. An external cluster has none."""
    service: JSON = status.get("coordination", {})
    members = [name for name, member in service.get("members", {}).items() if member["state"] == "paused"]
    return ["coordination"] if service.get("is_paused") else members


def next_steps(status: Status, skipped: Collection[int] = ()) -> list[str]:
    """Return the commands that repair this host's processes, except the `skipped` and those that a timer repairs."""
    faults = status.get("faults", ())
    timed = {fault["target"] for fault in faults if "left_ms" in fault}
    states: dict[int | str, str] = dict.fromkeys(paused_servers(status), "paused")
    for broker in status["brokers"]:
        if broker.get("local", True) and broker["id"] not in skipped and "resumes_in_ms" not in broker:
            states[broker["id"]] = state_of(broker)
    service: JSON = status.get("coordination", {})
    remedies = [server["remedy"] for server in service.get("damaged", {}).values()]
    targets = {fault["target"] for fault in faults} - {*skipped, *timed}
    return remedies + repairs(targets, states, faults, harmful_leaders(status))


def repairs(
    targets: Collection[int | str], states: Mapping[int | str, str], faults: Sequence[JSON], harmful: Mapping[int, bool]
) -> list[str]:
    """Return the commands that bring `targets` back, given the processes' states and the active faults.

    `harmful` is a result of `harmful_leaders`. Those brokers must be down while the other replicas return.
    """
    states = {process: state for process, state in states.items() if process not in harmful}
    commands = []
    if "dead" in states.values() and (running := [str(broker) for broker in harmful if harmful[broker]]):
        commands.append(suggest("kill", ",".join(running), "--no-wait"))
    if healable := [fault["fault"] for fault in faults if fault["target"] in targets]:
        commands.append(suggest("heal") if len(healable) == len(faults) else suggest("heal", *healable))
    for state, verb in (("paused", "resume"), ("dead", "restart")):
        if names := [str(process) for process in states if states[process] == state]:
            commands.append(suggest(verb, ",".join(names)))
    return commands
