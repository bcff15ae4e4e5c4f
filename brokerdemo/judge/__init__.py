"""The judge: verdicts on a user's Kafka clients, from the requests that the brokers saw and the records they store.

It does no I/O. `certify`, `watch()`, the report of a failed test and `explore` all use it.

    records.py       the batches that clients sent, and the logs in which they should be
    reads.py         what each consumer group fetched and committed
    history.py       all requests; how long records waited, and whether a program has resumed its work
    matching.py      which output belongs to which input
    expectations.py  whether each committed input has an output that was safe in time
    findings.py      the records that are gone or were at risk
    advice.py        what would have helped, with the evidence
"""
