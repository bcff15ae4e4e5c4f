"""The `--check` of the sink. It fails unless each input has a row in the database."""

import json
import os
import sqlite3
import sys
from pathlib import Path

inputs = Path(os.environ["BROKERDEMO_INPUTS"]).read_text().splitlines()
fed = {json.loads(json.loads(line)["value"])["id"] for line in inputs}
stored = {order for (order,) in sqlite3.connect("orders.db").execute("SELECT id FROM orders")}
if missing := sorted(fed - stored):
    sys.exit(f"{len(missing)} of {len(fed)} orders have no row, such as {missing[0]}")
