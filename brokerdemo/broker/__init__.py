"""The broker process: a trio shell around the sans-IO packages `controller`, `replication`, `coordinator` and `kafka`.

Start with `main.py`, which builds and starts the components. The four ideas of the cluster have a folder each:

    membership/    registers the broker under /workers, and fences it while that registration is in doubt
    election/      competes for /master
    config/        follows the settings under /config
    controller/    runs the controller, which elects leaders and reassigns replicas when membership changes

The other folders make it a Kafka broker:

    metadata/      caches the znodes of brokers, topics and partitions
    replicas/      stores, replicates and compacts records
    coordinators/  runs the group and transaction coordinators
    serving/       accepts connections and handles Kafka's requests

`sample.py` reports the logs and the clients to the dashboard.
The definitions of the settings are in `brokerdemo.settings`.
"""
