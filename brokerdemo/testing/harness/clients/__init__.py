"""Collects what a user's clients did, so that the judge can decide whether they lost or duplicated records.

Start with `watch.py`. The other files read the brokers' request logs.
"""
