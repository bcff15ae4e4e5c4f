"""Reassignment: when membership changes, the controller elects new leaders and moves replicas.

Start with the example in `controller/replica_moves.py`. `controller_loop.py` reads the znodes and writes what that
sans-IO package decides. `lost_brokers.py` stores when each broker went down, so that the delay survives a failover.
"""
