"""The methods that serve the requests of the control socket. `LocalRequests` in supervisor.py combines their classes.

A command that waits does not keep a broker's lock. The supervisor has a lock for each broker, so that two commands do
not start or stop it at once. But a drain or a restart may be waiting for a dead broker, and must not block the
`restart` that brings it back. A drain therefore takes the lock only to stop the broker, and a restart releases it 2 s
after the broker has registered.
"""
