"""The replicas that a broker hosts: their roles, their replication and their logs.

Start with `replica_manager.py`, which opens, leads, follows and deletes replicas as `metadata_watch.py` reads their
znodes. A follower runs `replica_fetcher.py`, and a leader stores its ISR changes with `isr_writer.py`.
`log_checker.py` finds damaged logs, and has them repaired. The decisions are in the sans-IO package
`core/replication/`, and the files are written by `storage/`.

The path of a record with `acks=all`:

1. `broker/serving/connection.py` reads the request, and `broker/serving/request_handlers/produce.py` appends the batch
   to the log (`storage/partition_log.py`).
2. `broker/replication/replica_manager.py` reports the new log end offset to `core/replication/partition.py`. The
   followers' fetches, which are waiting in `broker/serving/request_handlers/fetch.py`, return the batch.
3. Each follower appends the batch and fetches again (`broker/replication/replica_fetcher.py`). The new fetch offset
   tells the leader how much the follower has.
4. When all in-sync replicas have the batch, the high watermark advances past it. The acknowledgement is sent in the
   same event loop iteration that read the last follower's fetch.

Two choices keep the number of requests low:

* A leader writes the ISR changes that arise together in one `multi`, each with its own version check. If one of them
  conflicts, the leader writes them one by one.
* An idle follower's fetch waits up to 2 s for new records, where Kafka's waits 500 ms, so an idle cluster sends fewer
  requests. A follower's lag counts from its last fetch, so one that hangs leaves the ISR up to one such wait too early.
  The wait is therefore limited to a fifth of `replica.lag.time.max.ms`, but is never shorter than Kafka's.
"""
