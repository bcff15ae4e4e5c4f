"""Runs a user's program, and writes its input.

Start with `service_runner.py`, which runs a service, its feed and its check for every tool. Each of these commands is a
process group of `program.py`. `service.py` ties a service to a test, and `feed.py` writes the records that it consumes.
`rejections.py` notices a service that the brokers do not let in.
"""
