"""What `explore` needs for programs that use ZooKeeper, or that run as several instances.

    tree.py             compares the final tree with those of the clean runs
    ownership.py        who owns which ephemeral znode, who waits for it, and who has deleted it
    observations.py     what the ZooKeeper requests show about a run
    points.py           the fault points to try, derived from the clean runs
    clean_runs.py       what the clean runs have shown
    causes.py           names the classic cause of a failure
    repeated_writes.py  the causes in which a write was repeated after its reply was lost
    server.py           a server whose tree is emptied for each run
    instances.py        runs the instances behind the proxy
    interference.py     makes them contend, and injects the fault

The first seven modules do no I/O.
"""
