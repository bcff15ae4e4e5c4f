"""The real coordination servers in the simulation, standalone or as an ensemble, and the histories without brokers.

service.py      starts the server, unchanged, in simulated processes; the brokers' histories use it too
parameters.py   the members, limits and timeouts of a seed
commits.py      the one sequence of committed txns, against which the servers and the replies are checked
invariants.py   what must be on disk, and in memory, whenever a server commits, serves or pings
clients.py      clients that check every reply and watch event, and contenders for a lock
faults.py       what goes wrong with the servers, and the reconfigs of an operator
moments.py      the moments at which faults are aimed
history.py      a history without brokers
situations.py   the rare situations to count
breakages.py    bugs of the server that the simulation must find
"""
