"""The billing example, with and without its bug."""

from pathlib import Path

BILLING = (Path(__file__).parents[4] / "examples/explore/billing.py").read_text()
FIXED = BILLING.replace("commit()\n        producer.flush()", "producer.flush()\n        commit()")
