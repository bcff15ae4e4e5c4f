"""Benchmarks for the figures in the README and the docs. `python -m bench` runs the main ones.

Each script's docstring shows how to run it. No benchmark fails because of a measured time; `tests/bench` only checks
that the benchmarks still run.
"""
