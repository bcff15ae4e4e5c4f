"""The pytest plugin. Its entry point is plugin.py, which loads the modules with the hooks and the fixtures."""
