"""Runs a user's program, and writes its input.

Start with `program.py`, which starts and stops a process group. `service.py` ties a program to a test, and `feed.py`
writes the records that the program consumes.
"""
