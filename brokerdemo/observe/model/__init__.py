"""The model of a cluster, from which every display and every measurement is derived. It does no I/O.

    cluster_model.py       `ClusterModel`, which takes the events and holds all other parts; read this first
    entities.py            the named states of brokers, coordination servers and partitions, and their changes
    state.py               the present state, with `settings.py`, `lasting_faults.py` and `losses.py`
    updates/               how each event changes the state
    outages.py             the intervals in which partitions took no writes, or lacked an in-sync replica
    history.py             the changes and outages in their order, which `timeline` lists
    remedies.py            the repairs and the announced replica moves that concern an outage
    incident.py            faults and stops that overlap, and what these members have in common
    fault.py               one fault; `injections.py` says what each kind can do
    failover.py            collects a fault's milestones, with `target_partitions.py`
    stages.py              derives the stages from the milestones
    recovery.py            dates the moment at which clients could write again
    stop.py                a restart, or a pause by another program
    reports.py             the JSON objects for a fault and for outages
    producers.py           the rates, errors, waits and silences of users' producers, from the brokers' samples
    disruptions.py         the times from which a producer's silence counts

Terms, besides those that `observe/__init__.py` defines:

    supervisor      the process that starts the brokers and coordination servers, and injects the faults
    target          the broker (an int) or the coordination server (a str) that a fault hits
    lasting fault   a pause, or a fault of a link or a disk, until it is healed
    request fault   a fault that `brokerdemo on` triggers at one request, such as a dropped response
    moments         when new leaders serve, when clients can write again, and when all replicas are in sync again

ARCHITECTURE.md states the invariants.
"""
