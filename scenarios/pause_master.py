"""The controller is paused for longer than its session timeout."""

from brokerdemo.scenario import Cluster, scenario

KAFKA_SESSION_TIMEOUT_MS = 9000
"""For an external cluster that does not show its own."""


@scenario(
    brokers=5,
    topics={"demo": (6, 3)},
    session_timeout="600ms",
    metrics={"overdue_ms": "ms"},
    # The limit of `overdue_ms` leaves room for a busy machine.
    thresholds={"writable_ms": "max<30000", "overdue_ms": "med<1000"},
    external_thresholds={"overdue_ms": "max<21000"},
    repeat=2,
    needs=["pause", "controller"],
)
async def pause_master(cluster: Cluster) -> None:
    """A paused process keeps its connections open but sends nothing, so only the session timeout detects it.

    A long garbage collection, a frozen machine and a network partition look the same. The coordination server receives
    no heartbeats, expires the session, and deletes its ephemeral znodes. A new controller takes over. Then the old one
    resumes in the middle of its work and still believes that it is the controller. Its writes check the version of
    /master_epoch and are rejected. It notices that its session has expired, reports `broker_fenced`, and registers
    again as an ordinary broker.

    Watch for: the recovery takes about the session timeout, and `overdue_ms` is the difference. A shorter timeout makes
    it faster, but then healthy brokers lose their sessions after short pauses.
    """
    zombie, epoch = cluster.controller, cluster.controller_epoch

    async with cluster.paused("controller") as fault:
        recovery = await cluster.writable(fault)
        assert recovery.detected_by == "session_timeout" or cluster.external, "nothing proves a paused process dead"
        assert recovery.new_controller not in (None, zombie)
        assert cluster.controller_epoch > epoch
        timeout_ms = cluster.view.status["session_timeout_ms"] or KAFKA_SESSION_TIMEOUT_MS
        assert recovery.detected_ms > timeout_ms / 2 or cluster.external, "the session has outlived a part of the pause"
        cluster.metric("overdue_ms", recovery.writable_ms - timeout_ms)

    # After it resumes it must notice that it was replaced, and must not act as the controller.
    if not cluster.external:  # an external cluster does not report this event
        await cluster.event("broker_fenced", broker=zombie, since=fault.seq)
    await cluster.event("broker_registered", broker=zombie, since=fault.seq)
    await cluster.steady(leaders=False)

    elected = [
        event["broker"] for event in await cluster.events(since=fault.seq) if event["event"] == "controller_elected"
    ]
    assert elected == [recovery.new_controller], f"elected: {elected}"
    assert cluster.controller == recovery.new_controller
