"""The names that the plugin's hooks and fixtures import only when a test needs them.

Pytest reads every name of a plugin module, which would resolve a `lazy` import there at once.
"""

lazy from brokerdemo.cluster.external.guards import IF_DEDICATED as IF_DEDICATED
lazy from brokerdemo.pytest_plugin import exploration as exploration
lazy from brokerdemo.pytest_plugin.certify_fixture import Certify as Certify
lazy from brokerdemo.pytest_plugin.lifecycle import Lifecycle as Lifecycle
lazy from brokerdemo.pytest_plugin.scenario_items import ScenarioFile as ScenarioFile
lazy from brokerdemo.scenario.discovery import is_scenario_file as is_scenario_file
lazy from brokerdemo.testing.harness.fixtures.synchronous_cluster import Brokers as Brokers
lazy from brokerdemo.testing.judge.result import Result as Result
lazy from brokerdemo.testing.judge.result import qualifications as qualifications
lazy from brokerdemo.testing.judge.verdict import how_to_accept as how_to_accept
