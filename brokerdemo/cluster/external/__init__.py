"""A supervisor for an external Kafka cluster, which this project did not start: Apache Kafka, Redpanda or another.

commands.py          the user's shell commands that kill and restart a broker, and the login settings
requirements.py      lists what such a cluster lacks, and finds out whether a scenario or a test needs that
notices.py           tells the user what the run is doing, and keeps its warnings
metadata.py          converts Metadata responses to events
quorum.py            interprets DescribeQuorum responses
observer.py          polls the brokers for their metadata and their controller
witness.py           keeps a connection to each broker, to see which ones respond
inspector.py         takes a fresh reading of the whole cluster
guards.py            decides from such a reading whether a broker may be stopped
reconciler.py        keeps one state for each broker, and decides which command to run next
brokers.py           runs those commands, and lets requests wait for their effects
stop_log.py          measures each stop, and the outages of all visible topics
resources.py         the run's topics and settings, which are removed after the run
topic_defaults.py    confines a run's cluster settings to its own topics, on a shared cluster
journal.py           writes down what must be undone, and says what a run has left
pending_stops.py     waits for the stops that a killed run has begun
drill_lock.py        allows one drill at a time on a cluster, by membership of a group
machine_lock.py      does the same for the drills of one machine, with file locks
load.py              runs the prober
cleanup.py           restores the cluster, and reads its state back
drill_report.py      the record of a run
dry_run.py           the plan of a scenario, and what it would block
external_cluster.py  the state of a run: the checks before it, its journal, and its end
handlers.py          the requests of the control socket
supervisor.py        starts and ends the supervisor
supervisor_process.py  the supervisor's process
"""
