"""The server's durable state: the transaction log and snapshots, in Apache ZooKeeper's file formats.

`txn_snap_log` is the entry point. All functions do blocking I/O. The files are `version-2/log.<zxid>` and
`version-2/snapshot.<zxid>`. ZooKeeper and its tools can read them, and this package can read ZooKeeper's files.
"""
