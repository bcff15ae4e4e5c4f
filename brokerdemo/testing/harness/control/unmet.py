"""Finds what a test or a scenario has asked for in vain, if that shows only at its end.

A fault may name a client that has yet to connect, and a setting a group that has yet to form.
"""

from contextlib import suppress

import trio

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.kafka.client.admin import connected
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.observe.event_line import sentence
from brokerdemo.testing.harness.clients.request_log_tail import RequestLogTail
from brokerdemo.testing.harness.control.cluster import Cluster
from coordination.faults.sockets import is_one_client

LOOK_UP_WITHIN_S = 5.0


async def findings(cluster: Cluster, since: int) -> list[tuple[str, str]]:
    """Return the name and the sentence of each finding. `since` is the number of the last event before the test."""
    if cluster.external:  # it has neither faults of links nor events from inside its brokers
        return []
    found = [("no-effect", f"a fault has had no effect: {why}") for why in await _absences(cluster)]
    for group in sorted(cluster._configured_groups):
        # The test may have left brokers down, which then cannot tell.
        with trio.move_on_after(LOOK_UP_WITHIN_S), suppress(KafkaError):
            await cluster.refresh()
            async with connected(parse_bootstrap(cluster.bootstrap)) as admin:
                if await admin.coordinator(group) is None:
                    found.append(("no-effect", f"the group {group!r} has got settings, but there is no such group"))
    await cluster._client.call(
        verbs.events(since=since, names=["share_group_rejected"]),
        lambda answer: found.append(("rejected", sentence(answer["event"]))),
    )
    return list(dict.fromkeys(found))


async def _absences(cluster: Cluster) -> list[str]:
    """Return a sentence for each fault whose client was absent at its end, and has sent nothing since it began."""
    if cluster._absent_clients:
        cluster._note_clients(await cluster._ask(verbs.heal()))
    if not cluster._absent_clients:
        return []
    latest_ns = {f"client:{entry.client_id}": entry.t_ns for entry in RequestLogTail(cluster.place, {}).read()}
    return [
        why
        for fault, why in cluster._absent_clients.values()
        if any(latest_ns.get(str(end), 0) < fault["t_ns"] for end in filter(is_one_client, fault.get("peers", ())))
    ]
