"""The test harness: drives a running cluster for scenarios, pytest fixtures, `certify`, `explore` and exercises.

    cluster.py, observer.py, view.py  `Cluster` injects faults, and waits for events and states
    synchronous_cluster.py            `Brokers`: the same for tests that do not use trio
    fresh_cluster.py, isolation.py    start a cluster, and undo a test's changes to it
    watch.py, request_log_*.py        collect the evidence for the judge
    program.py, feed.py               run a user's program, and write its input

Users import the public names from `brokerdemo.scenario`.
"""

from coordination.moved_modules import keep_importable

keep_importable(__name__, {"brokerdemo.harness.selected_request": "request_faults"})
