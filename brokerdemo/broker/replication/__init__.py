"""The replicas that a broker hosts: their roles, their replication and their logs.

Start with `replica_manager.py`, which opens, leads, follows and deletes replicas as `metadata_watch.py` reads their
znodes. A follower runs `replica_fetcher.py`, and a leader stores its ISR changes with `isr_writer.py`. The decisions
are in the sans-IO package `core/replication/`, and the files are written by `storage/`.
"""
