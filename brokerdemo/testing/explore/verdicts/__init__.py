"""What the finished runs have shown. These modules do no I/O.

evidence.py            what one run has shown, for the judge
clean_runs.py          what the clean runs have shown: the baseline, and the expected records
clean_run_problems.py  why a clean run cannot serve as a sample, and what the user can do about it
confirmation.py        when a point is run again, and when that run is a control with a long wait
long_waits.py          how long such a control waits
outcomes.py            the status of each point, and the verdict on all points
"""
