"""Membership: a broker belongs to the cluster for as long as its ephemeral znode /workers/<id> exists.

Start with `registration.py`, which creates and watches that znode. `fence.py` stops the broker from serving while its
session may have expired, and `data_directory.py` proves that a returning broker still has its records.
`watchdog.py` ends the session of a blocked broker, and `controlled_shutdown.py` hands over the leaderships of one that
is leaving.
"""
