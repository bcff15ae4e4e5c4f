"""How each event changes a `State`. Read `dispatch.py` first: it passes an event to the module for its subject.

The events of different processes arrive in any order, so each fact is ordered by what the cluster itself guarantees:
the controller by its epoch, a registration by its time, and a partition as `partition_values.py` describes.
"""
