"""Runs at the start of each Python process that a test starts, because tests/hangs.py adds this folder to its path."""

import os

import coverage_on_kill
import stack_dump

os.register_at_fork(before=coverage_on_kill.replace_sigkill)
stack_dump.install()
