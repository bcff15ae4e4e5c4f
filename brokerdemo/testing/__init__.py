"""The tools that test a user's program with a cluster. Users import the public names from `brokerdemo.scenario`.

judge/    decides whether a program lost or duplicated records
harness/  starts a cluster, injects faults and runs the program
certify/  runs a service through a fixed list of faults
explore/  injects one fault at each of a program's requests
"""
