"""Reassignment: when membership changes, the controller elects new leaders and moves replicas.

Start with `controller_loop.py`, which reads the znodes and writes what the sans-IO package `brokerdemo.controller`
decides. `lost_brokers.py` stores when each broker went down, so that the reassignment delay survives a failover.
"""
