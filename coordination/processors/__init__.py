"""The request processing of a ZooKeeper server: sessions, watches, reads and writes.

`pipeline` is the entry point. A write passes through `prep`, `proposals` and `final`, and `reads` answers reads. The
package is deterministic: it does no I/O, reads no clock and uses no random numbers.
"""
