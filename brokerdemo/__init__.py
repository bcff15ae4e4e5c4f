"""A Kafka-style broker cluster on the coordination service: kill it, watch it recover, assert how fast."""
