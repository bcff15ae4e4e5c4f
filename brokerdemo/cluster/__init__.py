"""Runs a cluster on one host: the supervisor, its child processes, its control socket and its files."""

from coordination.moved_modules import keep_importable

keep_importable(__name__)
