"""Which runs are made, and how many at a time.

controls.py     makes the clean runs, and the control experiments that test them
runner_pool.py  starts clusters, and lets runs take turns
capacity.py     how many runs the CPUs and the memory allow
progress.py     the estimate of the time that is left
"""
