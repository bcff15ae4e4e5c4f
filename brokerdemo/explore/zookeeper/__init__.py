"""What `explore` needs for programs that use ZooKeeper, or that run as several instances.

    tree.py          compares the final tree with those of the clean runs
    run.py           the record of one run, and the decision when it is over
    points.py        the fault points to try, derived from the clean runs
    clean_runs.py    what the clean runs have shown
    causes.py        names the classic cause of a failure
    server.py        a server whose tree is emptied for each run
    instances.py     runs the instances behind the proxy
    interference.py  makes them contend, and injects the fault

The first five modules do no I/O.
"""
