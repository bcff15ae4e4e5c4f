"""Runs the controller in the broker that holds /master. The decisions are in `core/controller/`.

For reassignment, start with the example in its `replica_moves.py`. `controller_loop.py` reads the znodes and writes
those decisions. `lost_brokers.py` stores when each broker went down, so that the delay survives a failover.
"""
