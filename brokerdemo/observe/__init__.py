"""Derives timelines, metrics and charts from the events of a cluster.

    fault_report.py             the type of a fault's report
    model/                      the cluster's state, outages and faults, from which everything else here is derived
    statements/                 everything that is said about faults: changes, measurements and conditions
    metrics.py                  the metrics of a scenario's run
    event_line.py               formats an event as a line of text
    timeline.py                 what a fault's timeline shows: its charts (fault_chart.py) and the list (incident.py)
    waterfall.py                draws a timeline as text or SVG
    sequence_diagram.py         draws messages between processes, such as those from request_diagram.py

Timelines, metrics and charts work the same on live and on recorded events.

Terms:

    command             one request for faults. It injects a fault for each target, so `kill 1,3` injects two.
    incident            faults and stops that overlap: one began before the cluster had recovered from another
    prober              the built-in client that writes continuously with `acks=all`, and reads its records back
    death certificate   the supervisor closes the session of a broker whose exit the kernel has confirmed, so that
                        the failover does not wait for the session timeout
    external cluster    a cluster that is observed only through Kafka's API, which shows no znodes
"""
