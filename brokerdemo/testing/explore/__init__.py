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

These modules do no I/O:

    plan.py                the user's input and promises, and the baseline that the clean (fault-free) runs establish
    points.py              the fault points to try, derived from a clean run
    run_states.py          the states of a run, and the table of its transitions
    run.py                 the state machine of one run
    feeding.py             when a program gets its next batch of input
    finishing.py           when a program of each kind has finished, or is stuck
    time_limits.py         the fixed waiting times of these rules
    kafka_observations.py  what the Kafka requests show about a run; `zookeeper/` has the same for ZooKeeper
      run_context.py       the facts that its parts share, and the waiting times that follow from the baseline
      activity.py          for how long the program has been idle
      run_input.py         how much of the input has been fed, read and committed
      run_output.py        how its records differ from those of the clean runs
      grace_timer.py       whether more output came after it had seemed finished
      broker_outage.py     whether a killed broker has been replaced
    destination.py         the points at a destination, and what the requests to it show about a run
    offers.py              which records the feed command has delivered
    process_faults.py      the faults that take several steps, such as a second instance
    timed_commit.py        when to feed records so that they are in progress at a periodic commit
    open_transactions.py   when to abort the transactions of a killed program
    evidence.py            what a finished run has shown, for the judge
    clean_runs.py          what the clean runs have shown: the baseline, and the expected records
    clean_run_problems.py  why a clean run cannot serve as a sample, and what the user can do about it
    confirmation.py        when a point is run again, and when that run is a control with a long wait
    long_waits.py          how long such a control waits
    outcomes.py            the status of each point, and the verdict on all points
    description.py         what is kept of a finished point, with `failure_details.py` and `failure_diagram.py`
    progress.py            the estimate of the time that is left

These modules run the program:

    exploration.py         tries the points in parallel
    controls.py            makes the clean runs, and the control experiments that test them
    runner_pool.py         starts clusters, and lets runs take turns
    capacity.py            how many runs the CPUs and the memory allow
    service_input.py       encodes the input, and decodes and tags the records for their comparison
    execution.py           carries out the steps of one run, with `working_directory.py`
    project_files.py       rewrites the relative paths in a command
    run_files.py           gives the commands the user's files, or copies of them
    kafka_driver.py        carries out the steps that concern the cluster, with `odd_input.py`
    feed_command.py        delivers the input through the user's command, with `feed_proxy.py`
    destination_proxy.py   carries out the faults of a destination
    saved_progress.py      saves the finished points for `--resume`
    report.py              formats the result as text, JSON, JUnit XML and HTML, with `not_tried.py`
"""
