"""The broker process: a trio shell around the sans-IO packages `controller`, `replication` and `kafka`.

    main.py                           builds and starts the components
    membership.py, fence.py           register the broker, and stop it from serving while that is in doubt
    listener.py, connection.py        listening sockets and client connections
    request_handlers/                 one handler per Kafka API; kafka_apis.py holds their shared state
    replica_*.py, log_cleaner.py      store, replicate and compact records
    isr_writer.py                     stores the leader's ISR changes
    metadata_*.py                     watch and cache the znodes of brokers, topics and partitions
    settings_watch.py                 watches /config, which config_znodes.py writes, and updates live_settings.py
    *coordinator*.py                  the group and transaction coordinators
    controller_*.py, lost_brokers.py  elect the controller, and run while this broker is the controller

The settings are in `brokerdemo.settings`.
"""

from coordination.moved_modules import keep_importable

keep_importable(
    __name__,
    {
        "brokerdemo.broker.request_interceptor": "request_faults",
        "brokerdemo.settings.definitions": "settings",
        "brokerdemo.settings.model": "setting_types",
        "brokerdemo.settings.startup": "start_settings",
    },
)
