"""A broker's caches of the cluster's znodes.

Start with `metadata_cache.py`, from which every broker answers its clients. `controller_context.py` reads the znodes
together with their versions, which the controller's writes check.
"""
