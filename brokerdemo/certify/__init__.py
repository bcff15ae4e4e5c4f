"""Verdicts on a user's own Kafka clients, from the requests that the brokers saw and the records that they store.

The judge, which is sans-IO:

    records.py       the batches that clients sent, and the logs in which they should be
    reads.py         what each consumer group fetched and committed
    history.py       all requests; how long records waited, and whether a program has resumed its work
    matching.py      which output belongs to which input
    expectations.py  whether each committed input has an output that was safe in time
    findings.py      the records that are gone or were at risk
    advice.py        what would have helped, with the evidence

Its users:

    request_log_reader.py  reads the evidence from a running cluster
    watch.py               `brokers.watch()`
    certification.py       `brokerdemo certify`, with its faults.py and outcome.py
    program.py, feed.py, topic_reader.py  run a program, feed it and read its topics; `explore` uses them too
"""
