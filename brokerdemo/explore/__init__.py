"""Systematic fault injection: run a program without a fault, then once per fault and request type.

    trace.py          the program's requests in one run, from the request logs
    points.py         the fault points to try, derived from a clean (fault-free) run
    reference.py      the output of the clean runs, and how another run differs from it
    known_bugs.py     bugs of client libraries, recognised by their requests
    verdict.py        one run and its verdict
    runner.py         runs the program on one cluster, one fault at a time
    exploration.py    schedules the runs in parallel, and confirms and minimises failures
    report.py         formats the result as text, JSON, JUnit XML and HTML

The first five modules do no I/O.
"""
