"""The controller's decisions, without I/O: elections, placement of replicas, and their moves to other brokers.

`Controller.step` takes a `ControllerView` that was read from the znodes, and the time. It returns a `Plan`: the multis
to write, as data, and events to report. `broker/controller_loop.py` reads the views and writes the plans.

Kafka counterpart: KafkaController, PartitionStateMachine and StripedReplicaPlacer.
"""
