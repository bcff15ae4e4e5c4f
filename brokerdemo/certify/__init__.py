"""The `certify` command: runs a user's program through a series of faults and gives a verdict for each."""
