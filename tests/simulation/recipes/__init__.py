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

Three programs with the real client share one or two recipes, with latency, cancellations, idle periods and faults. Each
recipe has one checker for its promises in docs/reference/recipes.md. Holders are judged by when their blocks run, and
only a paused process may stay in a block after its session has ended. Once the faults stop, the programs must become
silent, every waiter must continue, and no znode may be left over.
"""
