"""The fixed times for which a run waits for a program. `RunContext` has those that depend on its baseline."""

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S

QUIET_NS = 400 * NS_PER_MS
"""A program that has done nothing for this long is idle: it has had four polls of the usual 100 ms."""
STARTUP_NS = 60 * NS_PER_S
"""How long a program may be silent before its first request, or in a clean run. A JVM on a busy machine needs it."""
COMMIT_NS = 35 * NS_PER_S
"""How long a clean run waits for a commit. Kafka Streams commits every 30 s."""
FLUSH_NS = 6 * NS_PER_S
"""How long a clean run waits for a write if no commit is expected. Periodic flushes are commonly 5 s apart."""
