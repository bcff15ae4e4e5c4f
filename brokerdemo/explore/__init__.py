"""Systematic fault injection: run a program without a fault, then once per fault and request type.

These modules do no I/O:

    plan.py                the user's input and promises, and the baseline that the clean (fault-free) runs establish
    points.py              the fault points to try, derived from a clean run
    run_states.py          the states of a run, and the table of its transitions
    run.py                 the state machine of one run
    kafka_observations.py  what the Kafka requests show about a run; `zookeeper/` has the same for ZooKeeper
    process_faults.py      the faults that take several steps, such as a second instance
    open_transactions.py   when to abort the transactions of a killed program
    evidence.py            what a finished run has shown, for the judge
    clean_runs.py          what the clean runs have shown: the baseline, and the expected records
    confirmation.py        when a point is run again
    outcomes.py            the status of each point, and the verdict on all points

These modules run the program:

    exploration.py         tries the points in parallel
    controls.py            makes the clean runs, and the control experiments that test them
    runner_pool.py         starts clusters, and decides how many runs are active at once
    execution.py           carries out the steps of one run, with `working_directory.py`
    kafka_driver.py        carries out the steps that concern the cluster, with `odd_input.py`
    report.py              formats the result as text, JSON, JUnit XML and HTML, with `failure_details.py`
"""

from coordination.moved_modules import keep_importable

keep_importable(__name__, {"brokerdemo.explore.execution": "runner"})
