"""The model of a cluster, from which every display and every measurement is derived. It does no I/O.

    cluster_model.py   `ClusterModel`, which takes the events and holds all other parts; read this first
    entities.py        the named states of brokers, coordination servers and partitions, and their changes
    state.py           the present state, and how each event changes it
    outages.py         the intervals in which partitions took no writes, or lacked an in-sync replica
    outage_ends.py     what will end an outage, where that is certain
    fault.py           one fault: its moments and its report
    recoveries.py      the stages of the recovery from each kind of fault
    client_impact.py   what the prober and the consumer groups experienced
    producers.py       the rates, errors and gaps of users' producers, from the brokers' samples

ARCHITECTURE.md states the invariants.
"""
