"""The replicated state: the tree of znodes, and the txns that change it.

ZooKeeper counterpart: DataTree and its helper classes.
"""
