"""The import layers of both packages."""

# From the bottom up. A package or module imports only from the layers below its own, so there can be no cycle.
LAYERS = {
    "coordination": [
        "durations errors exception_groups faults ports process_guard properties secret tls_connection",
        "durable_file paths wire",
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
        "durations errors internal_topics listeners plurals redaction syntax_trees topic_partition version znode_value",
        "__init__ copy_progress kafka znodes",
        "observe",
        "client controller coordinator judge migrations replication",
        "prober storage",
        "settings",
        "broker",
        "cluster",
        "dashboard external",
        "harness",
        "certify exercise explore scenario",
        "cli pytest_plugin",
        "__main__",
    ],
}
