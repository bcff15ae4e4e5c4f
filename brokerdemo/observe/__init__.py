"""Observability: what the events of a cluster are, and what follows from them.

    events.py, fault_kinds.py   the catalogues of events and of faults
    timeline.py                 a fault from its signal to its recovery
    recovery_stages.py          its stages, for brokers and for coordination servers
    client_impact.py            how long clients waited, and whether they lost records
    metrics.py                  the numbers of a run
    event_line.py               an event as a line of text
    waterfall.py                a fault as a picture of its stages, with the texts of fault_chart.py
    logs.py, visible_text.py    logging

All but logging is computed from events, live or recorded.
"""
