"""Faults between a program and ZooKeeper, for the fixture `zookeeper`, for `explore` and for the exercises.

Start with `proxy.py`, which records requests in `history.py` and lets its owner interfere. `points.py` names a fault
at a request, `faults.py` injects it, and `fixture.py` is the server that a test receives.
"""
