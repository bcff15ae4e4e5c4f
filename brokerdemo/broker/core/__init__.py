"""The decisions of a broker, without I/O. The shell of each package has the same name, one level up.

controller/   leader elections, replica placement and reassignment
coordinator/  consumer groups and transactions
replication/  the roles, the high watermark and the ISR of one partition
"""
