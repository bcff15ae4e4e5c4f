"""The coordination server process: main loop, network I/O, txn logging, settings and administration.

`main` starts the server, and `server_loop` serves the clients. The request logic is in `coordination.processors`.

The path of a `setData` on a standalone server:

1. `server/server_loop.py` finds the client's socket readable, and `server/client_port.py` reads it.
2. `processors/pipeline.py` receives the bytes, and `wire/server_connection.py` decodes them into a `SetData`.
3. `processors/prep.py` checks the path, ACL and version against the tree and the outstanding changes, and produces a
   txn or an error. `processors/proposals.py` assigns the next zxid.
4. The loop collects all txns of the current iteration. `server/group_commit.py` appends them with one write and one
   `fdatasync` (`storage/txn_log.py`), and returns the highest durable zxid.
5. The loop passes that zxid to the pipeline. Only now does `processors/final.py` apply the txn to `tree/data_tree.py`,
   trigger watches and create the reply.
6. The loop sends the watch events and then the reply, with one `send` per connection.

Through a follower of an ensemble, the write takes five loop iterations across the members. In each iteration,
`MemberPipeline` in `server/ensemble_member.py` moves messages between the pipeline and the quorum protocol.

1. Follower: `Pipeline._write` forwards the write (`processors/forwarding.py`), and the client's connection waits for
   the txn. `zab/learner.py` sends the request to the leader.
2. Leader: `LearnerRequests.decide` in `processors/ensemble_role.py` produces the txn as in step 3 above.
   `Leader.propose` in `zab/leader.py` sends it to all followers, without waiting for the leader's own disk.
3. Follower: `server/ensemble_member.py` appends the txn to the log, and `zab/learner.py` acknowledges it once it is
   durable.
4. Leader: acknowledgements from a quorum commit the txn. `Leader` notifies the followers, and the leader's pipeline
   applies the txn as in step 5 above.
5. Follower: `EnsembleRole.apply` finds the waiting connection, and `processors/final.py` applies the txn, triggers
   watches and replies.

These invariants always hold:

* Only `Pipeline.committed` produces the reply to a write.
* Replies are sent in the order of their requests.
* A watch event precedes the reply to the write that triggered it.
* A rejected write also consumes a zxid.
* A client whose session has expired is told so; it never silently gets a new session.
* Limits are checked before memory is allocated.

The server differs from Apache ZooKeeper on purpose in these details, besides those in docs/operations.md.
`tests/differential` compares both servers request by request.

* `deleteContainer` and `createSession` requests from a client are rejected with `UNIMPLEMENTED` (-6). ZooKeeper
  executes them (CVE-2026-79993).
* `setWatches` reports missed events only for znodes that the client may read (CVE-2026-59739).
* A write that follows a `setACL` in the same batch is checked against the new ACL. ZooKeeper 3.9.5 may use the old one.
* An expired client certificate is rejected even if that certificate is itself in the trust store.
* A path that is null or not UTF-8 gets `MARSHALLINGERROR` (-5) and consumes no zxid.
* `setWatches` with a null list fails as a whole with `MARSHALLINGERROR`. ZooKeeper first sets the watches that precede
  the null list.
* A `MARSHALLINGERROR` reply to a `multiRead` has no body.
* The server survives three inputs that crash ZooKeeper 3.9.5: `createTTL` with a non-TTL mode and a TTL of -1, quota
  limits on `/zookeeper/quota`, and quota totals that are not numbers.
* Children, ephemerals and identities are listed in creation order. ZooKeeper lists them, and the keys of `mntr`, in
  hash table order.
* The reply to a four letter word counts as one packet. `stmk` has no effect, `dump` groups sessions into 20 ms buckets,
  and `envi` describes Python.
* A server that starts writes its snapshot while it already serves, and a member of an ensemble after the next write. It
  skips that snapshot if the last one is current, or if the disk is nearly full. It takes none with
  `autopurge.purgeInterval`, so that restarts do not purge the earlier logs.
* TTL znodes in a snapshot are kept even if `extendedTypesEnabled` is off.
* A stored value larger than `jute.maxbuffer` is loaded. ZooKeeper fails to start.
* A gap within a log file is a warning (`log_gap`), because ZooKeeper itself writes such files. A gap between two files
  is an error.
"""
