"""The group coordinator and the transaction coordinator, without I/O.

    group/          consumer groups and their committed offsets
    transaction.py  the state machine of one transactional id
    records.py      how both store their state in internal topics

Kafka counterpart: kafka.coordinator.
"""
