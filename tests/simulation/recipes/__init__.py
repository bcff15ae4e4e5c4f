"""The histories of the recipes: programs with the real client use a few recipes on shared paths. Every seed has one.

history.py     the stages of a history, and the checks that hold for all recipes
world.py       the parameters of a seed, and what the programs and the checkers share
program.py     a process that repeats the steps of the workloads, and cancels some of them
faults.py      what goes wrong with the programs and their links
workload.py    the interface of a recipe's steps and checker
holders.py     the checker of everything that has one holder, and what it allows a paused process
locks.py       locks, elections, semaphores, leases and the partitioner
queues.py      the four queues
barriers.py    the two barriers
tasks.py       master and workers
views.py       the counter, caches, persistent nodes, parties and service discovery
breakages.py   bugs of the recipes and the client that the simulation must find
"""
