"""The handlers for requests on the control socket. `HANDLERS` in supervisor.py maps each request to its handler."""

from coordination.moved_modules import keep_importable

keep_importable(__name__)
