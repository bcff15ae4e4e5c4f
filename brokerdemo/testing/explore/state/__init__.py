"""The state of one run, which decides its next step. These modules do no I/O.

run.py                 the state machine
run_states.py          its states, and the table of its transitions
feeding.py             when a program gets its next batch of input
finishing.py           when a program of each kind has finished, or is stuck
process_faults.py      the faults that take several steps, such as a second instance
timed_commit.py        when to feed records so that they are in progress at a periodic commit
open_transactions.py   when to abort the transactions of a killed program
kafka_observations.py  what the Kafka requests show about a run; `zookeeper/` has the same for ZooKeeper
  run_context.py       the facts that its parts share, and the waiting times that follow from the baseline
  activity.py          for how long the program has been idle
  run_input.py         how much of the input has been fed, read and committed
  run_output.py        how its records differ from those of the clean runs
  grace_timer.py       whether more output came after it had seemed finished
  broker_outage.py     whether a killed broker has been replaced
"""
