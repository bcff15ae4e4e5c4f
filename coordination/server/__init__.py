"""The coordination server process: main loop, network I/O, txn logging, settings and administration.

`main` starts the server, and `server_loop` serves the clients. The request logic is in `coordination.processors`.
"""
