"""Defines the events of a cluster, and derives timelines, metrics and charts from them.

    event_types.py, events.py   the type of each event, and the catalogue derived from the types
    fault_kinds.py              the catalogue of faults
    fault_report.py             the type of a fault's report
    model/                      the cluster's state, outages and faults, from which everything else here is derived
    moments.py                  the words for the three moments of a recovery, and for outages
    metrics.py                  the metrics of a scenario's run
    event_line.py               formats an event as a line of text
    waterfall.py                draws a fault's stages, with the texts from fault_chart.py
    sequence_diagram.py         draws messages between processes, such as those from request_diagram.py
    logs.py, visible_text.py    logging, and escaping of control characters

Timelines, metrics and charts work the same on live and on recorded events.
"""
