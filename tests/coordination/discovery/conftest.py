"""The server, clients and paths of the recipes' tests."""

from tests.coordination.recipes.conftest import hosts, other, path, shared, unlucky, zk

__all__ = ["hosts", "other", "path", "shared", "unlucky", "zk"]
