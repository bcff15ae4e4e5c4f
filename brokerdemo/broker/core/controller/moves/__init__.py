"""The reasons for which replicas move besides a lost broker, and the writes that all moves share.

Read `controller/replica_moves.py` first, and then `planner.py`, which lists the reasons.
"""
