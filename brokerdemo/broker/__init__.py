"""One broker process: a trio shell around the cores in `controller`, `replication` and `kafka`.

    main.py                           wires and starts everything; membership.py registers the broker
    listener.py, connection.py        the ports, and one client's requests and responses
    request_handlers/                 what each request does, with the parts in kafka_apis.py
    replica_*.py, log_cleaner.py      keep, copy and compact records
    metadata_*.py, settings_watch.py  follow the znodes
    *coordinator*.py                  keep the state of groups and transactions
    controller_*.py                   run while this broker is the controller

The package itself imports nothing, so that a launcher can read `start_settings` without importing trio.
"""
