"""Fault injection inside the processes of a cluster: network faults and disk faults.

The supervisor turns the faults on and off. A process that was started without a supervisor has none.
"""
