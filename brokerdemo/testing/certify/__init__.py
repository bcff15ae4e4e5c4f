"""`certify`, the command and the fixture: runs a user's program through a series of faults, with a verdict for each.

options.py          what to run, and the defaults for a service; `hints.py` suggests changes to them
certification.py    starts or supervises the cluster, and reports each outcome when it is final, or `progress.py`
deployment.py       the program on its cluster, with its input (`feeder.py`) and its topics (`traffic.py`)
run.py              takes the program through the faults, and asks one of two judges (`judge.py`):
request_judge.py    reads the program's requests
counting_judge.py   counts the outputs of our input in `ledger.py`
decision.py         decides the faults in `pending.py`, by the runs without faults of `control.py`:
by_input.py         for outputs that name their inputs, whose fields `contents.py` compares
by_content.py       for other outputs, which `comparison.py` compares at the end of each stage (`stages.py`)
without_control.py  if no control is needed, or none is of use
early_commits.py    corrects the early commits that the requests show; `omissions.py` describes what a filter drops
initial_state.py    the files with which a control begins
faults.py           the faults; `targets.py` aims them, and `placement.py` makes them meet traffic
second_instance.py  the fault that starts a second copy of the program
check.py            the user's check
outcome.py          the result of one fault; `report.py` has that of all
"""
