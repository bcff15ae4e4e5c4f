"""Runs a cluster on one host: the supervisor, its child processes, its control socket and its files."""
