"""The command `certify`: takes a user's program through a series of faults, and judges it after each."""
