"""Changes a cluster from a test or scenario.

Start with `cluster.py`, whose `Cluster` injects faults; `selected_request.py` adds those that a request triggers.
`fresh_cluster.py` starts a temporary cluster, and `isolation.py` undoes a test's changes to a shared one.
"""
