"""Runs the controller in the broker that holds /master. The decisions are in `core/controller/`.

For reassignment, start with the example in its `replica_moves.py`. `controller_loop.py` reads the znodes and writes
those decisions. `lost_brokers.py` stores when each broker went down, so that the delay survives a failover.

The reasons for the design:

* Brokers watch znodes; the controller sends no requests. A per-broker znode listing all of the broker's partitions
  would cost an extra write per change, and would be limited to 1 MiB. It could not replace the watches either: leaders
  and people also write partition states, and every broker needs all of them to answer Metadata requests. To keep that
  cheap, one recursive watch covers all topics, and the states are read in batches.
* A partition's state records the broker epoch of each ISR member (`broker_epochs`, which are czxids). A restart is
  therefore detected even if it happened while there was no controller.
* Leader elections are written first, in their own `multi`. New topics, replica moves and deletions follow in separate
  operations, so a failing deletion never delays an election. If more than 100 partitions are affected, those without a
  live leader and those of small topics are written before those that only lose a follower.
* The reassignment delay survives a controller failover. `/admin/lost_brokers/<id>` records when a broker was lost,
  using the coordination service's timestamps. Neither an election nor clock skew between hosts changes the delay.
* Every write that assigns replicas checks the version of `/admin/draining`. Starting a drain increments that version,
  so a plan that was made just before the drain fails, instead of putting a replica on the broker that is being emptied.
  The znode of a drain is persistent, because a drain must continue if the supervisor's session expires.
* Internal topics grow to `default.replication.factor` once enough brokers are alive. Kafka instead makes the first
  consumer wait for those brokers.
"""
