"""Carries out the steps of one run.

execution.py          runs the program and the user's other commands, with `working_directory.py`
project_files.py      rewrites the relative paths in a command
run_files.py          gives the commands the user's files, or copies of them
service_input.py      encodes the input, and decodes and tags the records for their comparison
kafka_driver.py       carries out the steps that concern the cluster, with `odd_input.py`
feed_command.py       delivers the input through the user's command, with `feed_proxy.py`
destination_proxy.py  carries out the faults of a destination
"""
