"""Changes a cluster from a test or scenario.

Start with `cluster.py`, whose `Cluster` injects faults; `selected_request.py` adds those that a request triggers.
`cluster_spec.py` describes and opens a cluster, `fresh_cluster.py` starts a temporary one for it, and `isolation.py`
undoes a test's changes to a shared one.
"""
