"""The system's clocks, for code that runs inside a user's tests. Import it as `time`.

A test may freeze the clocks of the `time` module, for example with freezegun. Timeouts would then never expire, and
timestamps would not match those of the brokers. The pytest plugin imports this module before any test runs.
"""

import time
from functools import partial

# freezegun also replaces module attributes that refer to the real functions, but it does not look into a `partial`.
monotonic = partial(time.monotonic)
monotonic_ns = partial(time.monotonic_ns)
time_ns = partial(time.time_ns)
sleep = partial(time.sleep)
