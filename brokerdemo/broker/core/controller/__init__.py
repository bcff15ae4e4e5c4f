"""The controller's decisions, without I/O: leader elections, replica placement and partition reassignment.

`Controller.step` takes a `ControllerView` (the state read from the znodes) and the current time. It returns a `Plan`:
the multis to write and the events to report. `broker/controller/controller_loop.py` reads the views and writes the
plans.

Kafka counterpart: KafkaController, PartitionStateMachine and StripedReplicaPlacer.
"""
