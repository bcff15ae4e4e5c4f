"""The state machines of consumer groups, without I/O: members, sessions, rebalances and committed offsets.

`classic_group` and `consumer_*` implement the two group protocols, and `mixed_group` migrates a group between them.
`broker/coordinator/group_coordinator_service.py` feeds them requests and the time, and stores their decisions.

Kafka counterpart: org.apache.kafka.coordinator.group.
"""
