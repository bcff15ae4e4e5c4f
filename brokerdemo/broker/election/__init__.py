"""The election: the broker that creates the ephemeral znode /master is the controller.

Start with `controller_election.py`. `controller_epoch.py` reads and repairs /master_epoch, whose version fences a
deposed controller. The leaders of partitions are elected in `brokerdemo/broker/core/controller/elections.py`.
"""
