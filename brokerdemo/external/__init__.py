"""A supervisor for an external Kafka cluster, which this project did not start: Apache Kafka, Redpanda or another.

observer.py          polls the brokers' metadata and converts changes to events
commands.py          the user's shell commands that kill and restart a broker, and the login settings
administration.py    creates and deletes topics, changes settings, and undoes both after a test
external_cluster.py  the handlers of the control socket, the checks before a run and the cleanup after it
supervisor.py        the supervisor's process
"""
