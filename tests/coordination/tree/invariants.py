"""Checks that the indexes of a data tree agree with its znodes."""

from collections import Counter

from coordination.tree.data_tree import DataTree
from coordination.tree.znode import CONTAINER, EPHEMERAL, TTL, kind_of
from coordination.wire.records import OPEN_ACL


def check_invariants(tree: DataTree) -> None:
    """Assert that the child lists, the owner tables and the ACL reference counts match the znodes."""
    for path, node in tree.nodes.items():
        if path != "/":
            slash = path.rfind("/")
            siblings = tree.nodes[path[:slash] or "/"].children
            assert siblings is not None
            assert path[slash + 1 :] in siblings
        for name in node.children or ():
            assert (f"/{name}" if path == "/" else f"{path}/{name}") in tree.nodes
        kind = kind_of(node.owner)
        assert (path in tree.ephemerals.get(node.owner, {})) == (kind == EPHEMERAL)
        assert (path in tree.containers) == (kind == CONTAINER)
        assert (path in tree.ttls) == (kind == TTL)
    uses = Counter(node.acl for node in tree.nodes.values() if node.acl is not OPEN_ACL)
    assert tree.acls.uses() == uses
    assert sum(map(len, tree.ephemerals.values())) <= len(tree.nodes)
