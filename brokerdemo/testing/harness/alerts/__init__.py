"""Has a Prometheus of our own evaluate a user's alert rules against a cluster. Start with `monitor.py`."""
