"""Reuses the server, client and path fixtures of the recipe tests."""

from tests.coordination.recipes.conftest import hosts, other, path, quick_reconnects, shared, unlucky, zk

__all__ = ["hosts", "other", "path", "quick_reconnects", "shared", "unlucky", "zk"]
