"""Faults between a program and ZooKeeper, for the fixture `zookeeper`, for `explore` and for the exercises.

Start with `proxy.py`, which records requests in `history.py` and lets its owner interfere. `points.py` names a fault
at a request, `faults.py` injects it, and `fixture.py` is the server that a test receives.
"""


def __getattr__(name: str) -> object:
    """Keep `ZooKeeper` and `zookeeper_server` importable from here, where earlier releases defined them."""
    if name not in ("ZooKeeper", "zookeeper_server"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from brokerdemo.harness.zookeeper import fixture

    return getattr(fixture, name)
