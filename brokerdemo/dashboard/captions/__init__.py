"""The captions of a replay, in one module for each subject: the fault's targets, the failover, an election of the
coordination servers, and the reassignment of replicas.

Each module has a class that sees the replay's events in order, and returns a `Caption` for the important ones. Its
`state` is a copy of the model's, which the caller updates with each event before it asks for the caption.

A caption states only what its event, that state or the fault's report shows. Times and losses come from that
report, which is the one that `timeline` prints.
"""
