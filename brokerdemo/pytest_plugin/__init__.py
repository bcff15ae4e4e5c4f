"""The pytest plugin. Its entry point is plugin.py, which loads fixtures.py and explore_marker.py."""
