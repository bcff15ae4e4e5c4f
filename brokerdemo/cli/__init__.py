"""Command line of brokerdemo: each command asks the supervisor and prints the answer.

A command imports only its own module and what that needs, because most of its time is spent on imports.
"""

from collections.abc import Mapping

COMMANDS: Mapping[str, str] = {
    "up": "up",
    "status": "status",
    "ps": "status",
    "dashboard": "dashboard",
    "kill": "kill",
    "pause": "kill",
    "resume": "kill",
    "cut": "faults",
    "slow": "faults",
    "disk": "faults",
    "on": "faults",
    "heal": "faults",
    "restart": "brokers",
    "add": "brokers",
    "remove": "brokers",
    "down": "down",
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
"""Every command in the order of `--help`, with the module that defines it."""
