"""`certify`, the command and the fixture: runs a user's program through a series of faults, with a verdict for each.

options.py        what to run, and the defaults of the short form
certification.py  starts or supervises the cluster
run.py            takes the program through the faults, and judges it by its requests
counted_run.py    does the same, but judges it by the outputs of our input, which `ledger.py` counts
feeder.py         delivers that input
faults.py         the faults; `targets.py` aims them, and `placement.py` makes them meet traffic
outcome.py        the result of one fault; `report.py` has that of all
"""
