"""The I/O of the group and transaction coordinators, whose decisions are in `brokerdemo.broker.core.coordinator`.

Start with `coordinator_runtime.py`, which keeps a coordinator's state in a partition of an internal topic. Both
services build on it. `transaction_verifier.py` is the partition leader's side of a transaction.
"""
