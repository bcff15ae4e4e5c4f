"""Reads the state of a running cluster and waits for its events, without changing anything.

Start with `observer.py`. It returns the types of `view.py`, and waits with `waiting.py`. `checker.py` checks the
invariants of the replicated logs, and `convergence.py` that the cluster finishes its work after faults.
"""
