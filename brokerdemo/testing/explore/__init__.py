"""Systematic fault injection: run a program without a fault, then once per fault and request type.

The modules share these terms:

    point         one fault at one request, such as a kill of the program at its second Produce request
    clean run     a run without a fault; the clean runs with which later runs are compared are also called samples
    baseline      what the clean runs have shown about the program, such as its start-up time and its commit interval
    check         the user's `--check` command, which verifies effects outside Kafka, such as rows in a database
    input batch   records that are fed together; a service gets several batches, so that some input follows the fault
    outage        the time from the death of a broker until it is replaced, if that takes seconds, as on Apache Kafka
    grace period  the time for which a program keeps running after it seems finished, in case more output follows
    control       an additional run that tests one explanation of a result, such as "the run was ended too soon"
    void run      a run that shows nothing about its point, for example because its fault came at the wrong moment

`exploration.py` tries the points in parallel. It uses these packages:

    planning/    what is to be tried
    scheduling/  which runs are made, and how many at a time
    state/       the state of one run, which decides its next step
    running/     carries out those steps
    verdicts/    what the finished runs have shown
    reports/     what is printed and stored
    zookeeper/   the same jobs for programs that use ZooKeeper, or that run as several instances
"""
