"""The test harness: drives a running cluster for scenarios, pytest fixtures, `certify`, `explore` and exercises.

Each folder imports only from those that are listed before it:

    observation/  reads a cluster's state and waits for its events
    clients/      collects the evidence with which the judge checks a user's clients
    control/      `Cluster`, which injects faults; starts a cluster, and undoes a test's changes to it
    programs/     runs a user's program, and writes its input
    fixtures/     `Brokers`, its equivalent for other languages, and the report of a failed test
    zookeeper/    ZooKeeper's proxy, and the faults that it injects

Users import the public names from `brokerdemo.scenario`.
"""
