"""The handlers for requests on the control socket. `HANDLERS` in supervisor.py maps each request to its handler."""
