"""The judge: what has become of each record of a user's Kafka clients. It does no I/O.

`judge(observation, service)` in `judging.py` is its one entry, for `certify`, `explore`, `watch` and the report of a
failed test. Nothing outside this package creates or changes a finding. Jepsen's checkers are the model.

What goes in:

    expectations.py    the description of the service
    observation.py     what was seen of a run, and of the runs without faults
    history.py         all requests, which it passes to the next six
    records.py         the batches that clients sent, and the logs in which they should be
    reads.py           what each consumer group fetched and committed
    progress.py        when the program has last worked, and how much input it was given
    routine.py         what it does regularly, and whether it has resumed that after a fault
    waits.py           how long its records waited
    exclusive_ids.py   the ids that keep it from running twice

The steps, in their order:

    ties.py            the outputs of each input, by the identifier that `matching.py` or `identifiers.py` finds
    custody.py         until when the service could have read each input again, from its topic or from a relay
    accounts.py        which outputs are due, wrong or repeated
    clean_runs.py      the same, by runs without faults that came before the run
    controls.py        the same, by those that come after it, unless `steadiness.py` shows that none is needed
    reference.py       how a topic differs from such runs, in the fields of `content.py` and the peaks of `totals.py`
    fates.py           the rules that give each input its fate
    failed_writes.py   the writes that are lost or given up, and the records that a group has skipped

What comes out:

    findings.py        the fates, and every count and line as a view of them
    verdict.py         failed, passed or not judged
    result.py          the first line and the result that all tools have in common
    advice.py          what would have helped, with the evidence; the rules are in the files `advice_on_*`
    suggestion.py      one piece of advice, in the terms of the program's library, which `libraries.py` recognises
    known_bugs.py      the bugs of client libraries
    unsent_records.py  whether missing outputs have expired in the producer's queue
    outages.py         which setting is too low for a failover as long as Apache Kafka's
"""
