"""Fault injection inside the processes of a cluster: network faults and disk faults.

The supervisor turns the faults on and off. A process that was started without a supervisor has none.

Network faults are implemented in the sender, because a proxy would add a hop to every connection, and `tc` needs root.
A healed link delivers its pending data at once: the wait for a TCP retransmission would dominate every recovery time,
and say nothing about the cluster.
"""
