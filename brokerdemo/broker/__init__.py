"""One broker process: a trio shell around the cores in `controller`, `replication` and `kafka`.

    main.py                           wires and starts everything; membership.py registers the broker
    listener.py, connection.py        the ports, and one client's requests and responses
    request_handlers/                 what each request does, with the parts in kafka_apis.py
    replica_*.py, log_cleaner.py      keep, copy and compact records
    metadata_*.py, settings_watch.py  follow the znodes
    *coordinator*.py                  keep the state of groups and transactions
    controller_*.py                   run while this broker is the controller

The settings are in `brokerdemo.settings`.
"""

from coordination.moved_modules import keep_importable

keep_importable(
    __name__,
    {
        "brokerdemo.settings.definitions": "settings",
        "brokerdemo.settings.model": "setting_types",
        "brokerdemo.settings.startup": "start_settings",
    },
)
