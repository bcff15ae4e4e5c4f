"""The broker process: a trio shell around the sans-IO packages in `core/`.

Start with `main.py`, which builds and starts the components. The four ideas of the cluster have a folder each:

    membership/   registers the broker under /workers, and fences it while that registration is in doubt
    election/     competes for /master
    config/       follows the settings under /config
    controller/   runs the controller, which elects leaders and reassigns replicas when membership changes

The other folders make it a Kafka broker:

    metadata/     caches the znodes of brokers, topics and partitions
    replication/  hosts, replicates and compacts the logs
    coordinator/  runs the group and transaction coordinators
    serving/      accepts connections and handles Kafka's requests
    storage/      the files of a log
    settings/     the definitions of the settings

`znodes.py` defines the znodes, `migrations.py` opens the data of earlier releases, and `sample.py` reports the logs
and the clients to the dashboard.
"""
