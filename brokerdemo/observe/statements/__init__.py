"""Everything that brokerdemo says about a cluster's faults. Displays only select statements and lay them out.

    types.py          the closed set of statements: observed changes, measurements and present conditions
    wording.py        the sentence for each statement, and the explanations of terms
    changes.py        derives the changes from the model's history
    summary.py        shortens those changes for `timeline`
    measurements.py   derives the measurements from the reports of faults
    answers.py        derives the answers to "did I lose anything?" and "what was out?" from the same reports
    conditions.py     derives the conditions from the model's state

No statement assigns a cause, and only `MovesDue`, `SessionLasts` and `WouldBlock` are about the future.

A new type of statement needs a check in `tests/brokerdemo/cli/witness_statements.py`.
"""
