"""The broker process: a trio shell around the sans-IO packages `controller`, `replication`, `coordinator` and `kafka`.

Start with `main.py`, which builds and starts the components. The four ideas of the cluster have a folder each:

    membership/    registers the broker under /workers, and fences it while that registration is in doubt
    election/      competes for /master
    config/        follows the settings under /config
    reassignment/  runs the controller, which elects leaders and moves replicas when membership changes

The other folders make it a Kafka broker:

    metadata/      caches the znodes of brokers, topics and partitions
    replicas/      stores, replicates and compacts records
    coordinators/  runs the group and transaction coordinators
    serving/       accepts connections and handles Kafka's requests

`sample.py` reports the logs and the clients to the dashboard.
The definitions of the settings are in `brokerdemo.settings`.
"""

from coordination.moved_modules import keep_importable

keep_importable(
    __name__,
    {
        "brokerdemo.broker.membership.fence": "fence",
        "brokerdemo.broker.membership.data_directory": "data_directory",
        "brokerdemo.broker.election.controller_election": "controller_election",
        "brokerdemo.broker.election.controller_epoch": "controller_epoch",
        "brokerdemo.broker.config.settings_watch": "settings_watch",
        "brokerdemo.broker.config.live_settings": "live_settings",
        "brokerdemo.broker.config.config_znodes": "config_znodes",
        "brokerdemo.broker.reassignment.controller_loop": "controller_loop",
        "brokerdemo.broker.reassignment.lost_brokers": "lost_brokers",
        "brokerdemo.broker.metadata.metadata_cache": "metadata_cache",
        "brokerdemo.broker.metadata.controller_context": "controller_context",
        "brokerdemo.broker.replicas.replica": "replica",
        "brokerdemo.broker.replicas.replica_fetcher": "replica_fetcher",
        "brokerdemo.broker.replicas.replica_manager": "replica_manager",
        "brokerdemo.broker.replicas.metadata_watch": "metadata_watch",
        "brokerdemo.broker.replicas.isr_writer": "isr_writer",
        "brokerdemo.broker.replicas.log_cleaner": "log_cleaner",
        "brokerdemo.broker.replicas.log_flusher": "log_flusher",
        "brokerdemo.broker.replicas.stray_logs": "stray_logs",
        "brokerdemo.broker.coordinators.coordinator_runtime": "coordinator_runtime",
        "brokerdemo.broker.coordinators.group_coordinator_service": "group_coordinator_service",
        "brokerdemo.broker.coordinators.transaction_coordinator_service": "transaction_coordinator_service",
        "brokerdemo.broker.coordinators.transaction_verifier": "transaction_verifier",
        "brokerdemo.broker.coordinators.broker_requests": "broker_requests",
        "brokerdemo.broker.serving.listener": "listener",
        "brokerdemo.broker.serving.connection": "connection",
        "brokerdemo.broker.serving.sasl_tls_connection": "secure_connection",
        "brokerdemo.broker.serving.kafka_apis": "kafka_apis",
        "brokerdemo.broker.serving.request_interceptor": "request_interceptor request_faults",
        "brokerdemo.broker.serving.request_log": "request_log",
        "brokerdemo.broker.serving.request_tally": "request_tally",
        "brokerdemo.broker.serving.hanging_transactions": "hanging_transactions",
        "brokerdemo.broker.serving.fault_states": "fault_states",
        "brokerdemo.settings.definitions": "settings",
        "brokerdemo.settings.model": "setting_types",
        "brokerdemo.settings.startup": "start_settings",
    },
)
