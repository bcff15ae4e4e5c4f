"""The judge: verdicts on a user's Kafka clients, from the requests that the brokers saw and the records they store.

It does no I/O. `explore`, its marker, `certify`, `watch()` and the report of a failed test all use it.

    history.py         all requests, which it passes to the next six
    records.py         the batches that clients sent, and the logs in which they should be
    reads.py           what each consumer group fetched and committed
    progress.py        when the program has last worked, and how much input it was given
    routine.py         what it does regularly, and whether it has resumed that after a fault
    waits.py           how long its records waited
    exclusive_ids.py   the ids that keep it from running twice
    matching.py        which output belongs to which input
    identifiers.py     the same for binary records, and by the user's own ids and decoder
    expectations.py    whether each input had an acknowledged output before its offset was committed
    reference.py       how the outputs differ from those of the clean runs
    content.py         which fields of an output can be compared
    findings.py        the records that are lost, at risk or repeated
    verdict.py         failed, passed or not judged
    result.py          the first line and the result that all tools have in common
    libraries.py       which client library sent the requests
    known_bugs.py      the bugs of client libraries
    advice.py          what would have helped, with the evidence; the rules are in the files `advice_on_*`
    suggestion.py      one piece of advice, in the terms of the program's library
    unsent_records.py  whether missing outputs have expired in the producer's queue
    outages.py         which setting is too low for a failover as long as Apache Kafka's
"""
