"""The settings of brokers, topics and groups, shared by the brokers, the supervisor and the command line.

    model.py         the types that describe a setting, the validators, and the precedence of scopes
    definitions.py   every setting that can be changed while the cluster runs
    unsupported.py   Kafka's other settings, which are either ignored or refused
    pasted.py        from a pasted text to names and values; yaml_entry.py parses its YAML
    assignments.py   from names and values as a user writes them to the settings that are stored
    rejected.py      the messages about invalid settings
    group_timing.py  the policy of consumer groups, and their timeouts, which must be valid in combination
    like_kafka.py    the defaults that `--like-kafka` chooses
    startup.py       the settings that a broker is started with

The package itself imports nothing, so that a launcher can read `startup` without importing trio.
"""
