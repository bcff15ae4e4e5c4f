"""Encoding and decoding of ZooKeeper's client protocol, for both clients and servers."""
