"""The import layers of both packages."""

# From the bottom up. A package or module imports only from the layers below its own, so there can be no cycle.
# A module belongs to the longest name that it begins with.
LAYERS = {
    "coordination": [
        "durations errors exception_groups faults ports process_guard properties secret tls_connection",
        "durable_file http_server paths wire",
        "auth closed_pipes connect_string storage text_files tree zab",
        "client processors tls",
        "__init__ server",
        "recipes testing",
        "discovery",
        "tools",
        "cli",
        "__main__",
    ],
    "brokerdemo": [
        "version",
        "__init__ common",
        # The brokers.
        "kafka",
        "broker.znode_value kafka.client",
        "broker.znodes",
        "broker.core",
        "broker.storage",
        "broker.migrations broker.settings",
        "broker",
        # Running and watching a cluster.
        "faults",
        "cluster.prober observe",
        "cluster",
        "cluster.external dashboard",
        # The tools that test with it.
        "testing testing.judge",
        "testing.harness",
        "exercise scenario testing.certify testing.explore",
        "cli pytest_plugin",
        "__main__",
    ],
}
