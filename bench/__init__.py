"""Benchmarks of the figures that the README promises: `python -m bench` runs all of them.

Each script's docstring contains its command. No benchmark passes or fails by a time; `tests/bench` only checks that
each one still runs.
"""
