"""A supervisor for an external Kafka cluster, which this project did not start: Apache Kafka, Redpanda or another.

commands.py          the user's shell commands that kill and restart a broker, and the login settings
requirements.py      finds out from a function's code whether it can run on such a cluster
metadata.py          converts Metadata responses to events
observer.py          polls the brokers for their metadata and their controller
administration.py    an admin client for topics and settings
brokers.py           kills, pauses and restarts brokers, and brings them back after the run
resources.py         the run's topics and settings, which are removed after the run
load.py              runs the prober
external_cluster.py  the handlers of the control socket, the checks before a run and the cleanup after it
supervisor.py        the supervisor's process
"""
