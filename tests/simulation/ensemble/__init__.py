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

A third of the seeds are short histories without brokers; `--only servers` runs just those. A standalone server, or
three or five voters with or without an observer, serve clients that write, watch, call `sync`, take a lock, move
between members and reconfigure the ensemble. The faults also include slow and hung disks and small send buffers.
`commits.py` keeps the one sequence of committed txns. A txn may enter it only when the disks of a quorum have synced
it. Every reply and member's tree is compared with it, and a watch event must precede any reply that shows its change. A
session's writes must commit in their order, even when it moves between members. A server must not spin, flood another
with votes, or keep a learner that lags. A connected quorum must elect a leader in time while the other members hang. At
the end, all trees must be equal, also after every member has restarted from its disk.

The servers get help in two cases. If a power cut leaves a hole in the last, unsynced batch of a log, an operator cuts
the log as the error advises. A server that was removed from the ensemble gets a new `zoo.cfg` before it restarts. TLS,
authentication, read-only mode and Apache ZooKeeper's members are not simulated.
"""
