def choose(replicas, isr, live):
    """Return the broker that becomes the leader, or None."""
    for broker in replicas:
        if broker in isr and broker in live:
            return broker
    return None
