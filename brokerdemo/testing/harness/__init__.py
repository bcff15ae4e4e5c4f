"""The test harness: drives a running cluster for scenarios, pytest fixtures, `certify`, `explore` and exercises.

Each folder imports only from those that are listed before it:

    observation/  reads a cluster's state and waits for its events
    clients/      collects the evidence with which the judge checks a user's clients
    control/      `Cluster`, which injects faults; starts a cluster, and undoes a test's changes to it
    programs/     runs a user's program, and writes its input
    fixtures/     `Brokers`, its equivalent for other languages, and the report of a failed test
    zookeeper/    ZooKeeper's proxy, and the faults that it injects

Users import the public names from `brokerdemo.scenario`.

Scenarios, pytest, `certify`, `explore`, `run` and the exercises describe their cluster with a `ClusterSpec`, and open
it with `open_cluster`, whether it is new, running or external. `by_precedence` in `cluster/up_options.py` decides which
source of an option wins, and `tests/brokerdemo/cli/test_front_ends.py` has a table of the sources that each front end
reads.
"""
