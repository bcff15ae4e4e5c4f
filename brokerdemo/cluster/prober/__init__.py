"""The prober: a Kafka client in its own process that measures how a fault affects writes and reads.

    producer.py      schedules writes at a fixed rate, and records when each was acknowledged
    history.py       compares the acknowledged writes with what the cluster stores afterwards
    deliveries.py    compares the writes with what a scenario's readers have read
    readers.py       those readers, a consumer group
    main.py          the process, which reads the records back and reports to the supervisor

The first three are sans-IO. The prober never reads znodes: it sees the cluster as any Kafka client does. Strimzi's
counterpart is the Kafka canary.
"""
