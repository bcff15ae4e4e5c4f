"""The Kafka client behind the project's own tools: the prober, `brokerdemo produce` and `brokerdemo consume`.

    producer.py           an idempotent producer that retries across leader changes
    consumer.py           a consumer that starts at any position and follows leader changes
    partitions.py         partition leaders, and the partitioner for keys
    timings.py            a consumer's timeouts and intervals: ours, and those of stock clients
    event_loops.py        the trio tasks that send the producer's and consumer's requests
    group_member.py       consumer group membership and offset commits
    incremental_member.py the same with the consumer protocol (KIP-848)
    admin.py              admin requests
    undo.py               the journal and the snapshot with which tests and scenarios undo their changes
    connection.py         broker connections and API version negotiation
    security_settings.py  TLS and SASL, configured with the properties of Java or librdkafka clients
    real_time.py          clocks that keep running while a user's test has frozen the `time` module

The first four are sans-IO. The client uses only the Kafka protocol, and knows nothing of the znodes.
"""
