"""Starts and follows replica moves on a cluster of ours or on Apache Kafka."""

import json
import subprocess
import sys

import trio

from bench.reassignment import ask

MB = 1_000_000


def configure(bootstrap, scope, settings):
    ask(bootstrap, lambda admin: admin.change_settings(scope, settings))


def apply(bootstrap, topic, replicas, *options):
    plan = {"partitions": [{"topic": topic, "partition": 0, "replicas": replicas}]}
    command = [sys.executable, "-m", "brokerdemo", "reassign", "apply", "-", "--bootstrap", bootstrap, *options]
    process = subprocess.Popen(command, stdin=subprocess.PIPE)
    with process.stdin:
        process.stdin.write(json.dumps(plan).encode())
    return process


def wait_until_moving(bootstrap, is_moving=True):
    async def work(admin):
        while bool(await admin.moving()) != is_moving:  # noqa: ASYNC110
            await trio.sleep(0.02)

    ask(bootstrap, work)
