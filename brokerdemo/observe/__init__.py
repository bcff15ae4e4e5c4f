"""Observability: what the events of a cluster are, and what follows from them.

    event_types.py, events.py   the type of each event, and the catalogue derived from the types
    fault_kinds.py              the catalogue of faults
    fault_report.py             the type of a fault's report
    timeline.py                 a fault from its signal to its recovery
    recovery_stages.py          its stages, for brokers and for coordination servers
    client_impact.py            how long clients waited, and whether they lost records
    metrics.py                  the numbers of a run
    event_line.py               an event as a line of text
    waterfall.py                a fault as a picture of its stages, with the texts of fault_chart.py
    logs.py, visible_text.py    logging

All but logging is computed from events, live or recorded.
"""
