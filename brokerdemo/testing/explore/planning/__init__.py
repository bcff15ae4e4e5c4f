"""What is to be tried. These modules do no I/O.

plan.py         the user's input and promises, and the baseline that the clean runs establish
points.py       the fault points to try, derived from a clean run
destination.py  the points at a destination, and what the requests to it show about a run
offers.py       which records the feed command has delivered
time_limits.py  the fixed waiting times of a run
"""
