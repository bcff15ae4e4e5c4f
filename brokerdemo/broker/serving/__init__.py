"""Serving Kafka's protocol: listeners, connections, request handlers and request faults.

Start with `connection.py`, which reads a request and passes it to its function in `request_handlers/`. The handlers
share `kafka_apis.py`. `request_interceptor.py` injects request faults, and `request_log.py` records what clients did.

The path of a request fault:

1. `kafka/request_faults.py` parses the fault specification, and rejects faults that could not occur with Apache Kafka.
2. The supervisor (`cluster/armed_rules.py`) sends the rule to every broker through the fault table. The brokers count
   matching requests in a shared append-only file (`broker/serving/request_tally.py`).
3. While a rule is armed, `broker/serving/connection.py` passes each request to `broker/serving/request_interceptor.py`,
   which injects the fault before the handler runs or intercepts the response. `broker/serving/fault_states.py` brings
   about the state that an error describes, and `broker/serving/resource_filter.py` rejects a part of a request.
4. The broker emits an event when the fault triggers. The supervisor then signals a process, if the rule asks for that,
   and starts a timeline.

How long a stock client stalls depends on the order in which brokers learn of a change, and on whether they delay or
reject requests meanwhile.

* Brokers learn of a death before clients do. Linux closes a killed process's file descriptors from the highest down, so
  inter-broker sockets get high numbers. This matters because a client immediately asks another broker for the new
  leader, and backs off for 0.3 s or more if that broker still reports the old one.
* A Metadata response waits briefly for a dead leader's successor. A client that is given the old leader again waits 100
  ms before it retries, which is longer than the whole failover.
* A Produce request waits for an election, but is never forwarded. If leadership has moved to a live broker, the old
  leader returns an error that names the new leader, as Kafka does, and librdkafka backs off for `retry.backoff.ms`.
  Forwarding would avoid that pause, but the application would no longer see what it sees with Apache Kafka.
* A broker that is cut off from the coordination service disconnects clients that request metadata. Its metadata may be
  stale, and librdkafka would keep asking the same broker for as long as the cut lasted.
* A dead broker stays in producers' and consumers' metadata for 5 more seconds. When a broker disappears from the
  metadata, librdkafka 2.16 pauses for a second on the partitions that it led. An admin client, however, would wait for
  the dead broker. The broker is therefore left out of the responses to typical admin requests: those that name no
  topic, and those for all topics from clients other than librdkafka.
* A leader confirms its epoch before it reports a gap in a producer's sequence numbers. `OUT_OF_ORDER_SEQUENCE_NUMBER`
  is fatal for a producer, and the gap may not be the producer's fault: a leader that was replaced lacks the batches
  that its successor accepted. Unless the coordination service confirms that the broker still leads, it responds with
  `NOT_LEADER_OR_FOLLOWER`, which the producer retries.
"""
