"""Certification: a user's own Kafka client goes through faults, and the brokers tell what became of its records.

    records.py             what became of the records that it has sent, and which ones it has read
    history.py             all that it did, and what is wrong with it
    advice.py              the settings that would have helped
    request_log_reader.py  follows the request logs of the brokers, for `certify` and for a block of a test
    certification.py       the run: a cluster, the program, and the faults, one after the other

All but the last two are sans-IO.
"""
