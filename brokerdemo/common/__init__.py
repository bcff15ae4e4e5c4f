"""What all other packages share: plain values, errors, and the definitions of events and samples.

errors.py                   the errors that a user can act on, and the exit codes
suggestions.py              the commands that a message suggests, with the options that select the user's cluster
bounds.py                   the range of a number that a user gives
event_types.py, events.py   the type of each event, and functions that match and describe events
samples.py                  what a broker reports about its logs and clients
moments.py                  the names of the three moments of a recovery
copy_progress.py            how far the copies of a reassignment are
topic_partition.py, internal_topics.py, listeners.py    the names of partitions, topics and listeners
durations.py, plurals.py, process_names.py    numbers and processes as text
logs.py, visible_text.py, redaction.py    logging, and what any output may show
syntax_trees.py             reads a user's Python source
"""
