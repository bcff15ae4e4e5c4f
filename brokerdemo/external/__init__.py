"""A supervisor for an external Kafka cluster, which this project did not start: Apache Kafka, Redpanda or another.

commands.py          the user's shell commands that kill and restart a broker, and the login settings
requirements.py      finds out whether a scenario or a test can run on such a cluster
notices.py           tells the user what the run is doing, and keeps its warnings
metadata.py          converts Metadata responses to events
observer.py          polls the brokers for their metadata and their controller
guards.py            the checks before a broker is stopped
witness.py           keeps a connection to each broker while a command runs
effects.py           decides whether that command has hit the right brokers
brokers.py           kills, pauses, stops and restarts brokers, and brings them back after the run
resources.py         the run's topics and settings, which are removed after the run
load.py              runs the prober
external_cluster.py  the handlers of the control socket, the checks before a run and the cleanup after it
supervisor.py        the supervisor's process
"""
