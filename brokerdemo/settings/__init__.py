"""The settings of brokers, topics and groups, shared by the brokers, the supervisor and the command line.

    model.py         the types that describe a setting, the validators, and the precedence of scopes
    definitions.py   every setting that can be changed while the cluster runs
    unsupported.py   Kafka's other settings, which are either ignored or refused
    assignments.py   settings as a user writes them
    group_timing.py  the timeouts of consumer groups, which must be valid in combination
    like_kafka.py    the defaults that `--like-kafka` chooses
    startup.py       the settings that a broker is started with

The package itself imports nothing, so that a launcher can read `startup` without importing trio.
"""
