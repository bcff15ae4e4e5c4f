"""Zab, the replication protocol of an ensemble: leader election, discovery, synchronisation and broadcast.

    quorum_peer      one member: its role, its epochs, and the order of its disk writes
    leader_election  fast leader election and its notification messages
    leader           the leader's side of discovery, synchronisation and broadcast
    learner          the follower's and observer's side of the same three phases
    learner_handler  the leader's state for one learner, and the choice between DIFF, TRUNC and SNAP
    membership       the ensemble's configuration, quorum rules and reconfig
    packets          the wire format of the quorum port
    peer_output      the actions that the protocol asks for: sends, disk writes and deliveries

The protocol and its wire format match Apache ZooKeeper 3.9 (package org.apache.zookeeper.server.quorum), so both
servers can be mixed in one ensemble. The phases are named as in the paper: Junqueira, Reed, Serafini, "Zab:
High-performance broadcast for primary-backup systems", DSN 2011.

If members change their votes so that the winner loses its majority, the election resumes at once. Two faults delay it:

* If a member hangs right after casting the deciding vote, the others wait `initLimit` for it, and then vote again.
  Other hung members cause no delay.
* An election connection that silently drops data is replaced only after `cnxTimeout`.
"""
