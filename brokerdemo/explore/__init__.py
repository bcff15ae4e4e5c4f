"""Exploration: run a program once without a fault, then once for each fault at each kind of its requests.

    trace.py          what a program did in one run, from the request logs
    points.py         the points to try, given the trace of a clean run
    reference.py      the records of the clean runs, and how another run differs from them
    known_bugs.py     bugs of client libraries, recognised by their requests
    verdict.py        one run and its verdict
    runner.py         a cluster that runs the program, one fault at a time
    exploration.py    all runs: side by side, with failures confirmed and reduced
    report.py         the result as text, JSON, JUnit XML and a page

The first five are sans-IO.
"""
