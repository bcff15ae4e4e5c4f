"""The I/O of the group and transaction coordinators, whose decisions are in `brokerdemo.broker.core.coordinator`.

Start with `coordinator_runtime.py`, which keeps a coordinator's state in a partition of an internal topic. Both
services build on it. `transaction_verifier.py` is the partition leader's side of a transaction.

The path of a transaction:

1. The producer asks its transaction coordinator, the leader of its `__transaction_state` partition, to add a partition
   to the transaction (`broker/serving/request_handlers/transactions.py`). `core/coordinator/transaction.py` makes the
   change, and the response waits until it is replicated.
2. The leader of the added partition accepts the first record after verifying with the coordinator that the transaction
   is open (`broker/coordinator/transaction_verifier.py`). In version 2 of the protocol
   (`kafka/transaction_versions.py`), the producer skips step 1, and the leader adds the partition.
3. The producer commits. The coordinator stores the decision and responds. From now on the transaction is committed,
   even if the coordinator dies.
4. The coordinator sends a commit marker to the leader of each partition. After a failover, the new coordinator finds
   the decision in its log and sends the markers.
5. The marker advances the partition's last stable offset (`core/replication/producer_state_manager.py`), so
   `read_committed` consumers receive the records.

A topic that is deleted and created again must not inherit the old topic's offsets:

* If a topic is deleted and created again, the new topic's leader epochs start above the old one's. In Kafka they start
  at 0 again. A consumer of the deleted topic then asks where its epoch ends, receives an offset in the new topic, and
  may skip records.
* Groups start over on a topic that was created again. A committed offset records the topic id, in a record header that
  Kafka's tools ignore, so the old topic's offsets are not applied to the new one. A late commit for the old topic is
  recognised by its leader epoch, and rejected.
* A commit with leader epoch 0 is an exception, because the Go client sarama always sends 0. It is rejected only from a
  member that may have read the deleted topic. A classic group then rebalances, after which its members have positions
  in the new topic and may commit.
"""
