"""Configuration: every broker watches the znodes under /config, and applies each change without a restart.

Start with `settings_watch.py`. It updates `live_settings.py`, from which all other code reads its settings.
`config_znodes.py` writes the znodes, for `brokerdemo config` and for Kafka's admin APIs.
"""
