"""The test harness: drives a running cluster for scenarios, pytest fixtures, `certify`, `explore` and exercises.

Each folder imports only from those that are listed before it:

    observation/  reads a cluster's state and waits for its events
    clients/      collects the evidence with which the judge checks a user's clients
    control/      `Cluster`, which injects faults; starts a cluster, and undoes a test's changes to it
    programs/     runs a user's program, and writes its input
    fixtures/     `Brokers`, its equivalent for other languages, and the report of a failed test
    zookeeper/    ZooKeeper's proxy, and the faults that it injects

Users import the public names from `brokerdemo.scenario`.
"""

from coordination.moved_modules import keep_importable

keep_importable(
    __name__,
    {
        "brokerdemo.harness.observation.observer": "observer",
        "brokerdemo.harness.observation.view": "view",
        "brokerdemo.harness.observation.waiting": "waiting",
        "brokerdemo.harness.observation.unentered": "unentered",
        "brokerdemo.harness.observation.checker": "checker",
        "brokerdemo.harness.observation.convergence": "convergence",
        "brokerdemo.harness.observation.topic_reader": "topic_reader",
        "brokerdemo.harness.clients.watch": "watch",
        "brokerdemo.harness.clients.request_log_reader": "request_log_reader",
        "brokerdemo.harness.clients.request_log_tail": "request_log_tail",
        "brokerdemo.harness.control.cluster": "cluster",
        "brokerdemo.harness.control.selected_request": "selected_request request_faults",
        "brokerdemo.harness.control.asyncio_bridge": "asyncio_bridge",
        "brokerdemo.harness.control.fresh_cluster": "fresh_cluster",
        "brokerdemo.harness.control.isolation": "isolation",
        "brokerdemo.harness.programs.program": "program",
        "brokerdemo.harness.programs.program_output": "program_output",
        "brokerdemo.harness.programs.service": "service",
        "brokerdemo.harness.programs.feed": "feed",
        "brokerdemo.harness.programs.feed_files": "feed_files",
        "brokerdemo.harness.fixtures.synchronous_cluster": "synchronous_cluster",
        "brokerdemo.harness.fixtures.shell_fixture": "shell_fixture",
        "brokerdemo.harness.fixtures.failure_report": "failure_report",
        "brokerdemo.harness.fixtures.evidence_folder": "evidence_folder",
        "brokerdemo.harness.zookeeper.faults": "zookeeper_faults",
        "brokerdemo.harness.zookeeper.history": "zookeeper_history",
        "brokerdemo.harness.zookeeper.points": "zookeeper_points",
        "brokerdemo.harness.zookeeper.proxy": "zookeeper_proxy",
    },
)
