"""The `brokerdemo` command line. Most commands send a request to the supervisor and print the response.

Each command imports only the modules that it needs, because imports dominate its run time.
"""

from collections.abc import Mapping

COMMANDS: Mapping[str, str] = {
    "up": "up",
    "down": "down",
    "status": "status",
    "ps": "status",
    "dashboard": "dashboard",
    "add": "brokers",
    "remove": "brokers",
    "restart": "brokers",
    "kill": "kill",
    "pause": "kill",
    "resume": "kill",
    "cut": "faults",
    "slow": "faults",
    "disk": "faults",
    "on": "faults",
    "heal": "faults",
    "events": "events",
    "timeline": "events",
    "logs": "logs",
    "zk": "zk",
    "produce": "produce",
    "consume": "consume",
    "topics": "topics",
    "config": "config",
    "groups": "groups",
    "reassign": "reassign",
    "elect": "reassign",
    "exercise": "exercise",
    "scenario": "scenario",
    "run": "run",
    "reset": "reset",
    "watch": "watch",
    "explore": "explore",
    "certify": "certify",
    "doctor": "doctor",
    "version": "doctor",
}
"""Maps each command, in `--help` order, to the module that defines it."""
