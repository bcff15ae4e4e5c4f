"""Consumer groups at their coordinator, without I/O: members, sessions, rebalances, and committed offsets.

`classic_group` and `consumer_*` are the two protocols of groups, `mixed_group` is the change from one to the other.
`broker/group_coordinator_service.py` gives them requests and the time, and stores what they decide.

Kafka counterpart: org.apache.kafka.coordinator.group.
"""
