"""The replication protocol of one partition, without I/O: roles, epochs, high watermark, ISR and log divergence.

The rules are those of Kafka in ZooKeeper mode, with the epoch fencing of KIP-101, 279, 320, 497 and 903. The I/O is in
`brokerdemo.broker`.
"""
