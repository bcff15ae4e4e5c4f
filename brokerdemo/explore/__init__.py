"""Systematic fault injection: run a program without a fault, then once per fault and request type.

    plan.py            the input, and the program's habits
    points.py          the fault points to try, derived from a clean (fault-free) run
    run.py             one run as a state machine
    evidence.py        what a finished run has shown, for the judge
    process_faults.py  the faults that take several steps, such as a second instance
    clean_runs.py      what the clean runs have shown: the program's timing and its expected records
    outcomes.py        the confirmation of failures, and the verdict on all points
    zookeeper/         the same for ZooKeeper, and several instances
    runner.py          executes runs on one cluster, with `working_directory.py` and `odd_input.py`
    exploration.py     schedules the runs in parallel
    report.py          formats the result as text, JSON, JUnit XML and HTML

The first seven modules do no I/O.
"""
