# waits: One live in-sync replica is enough.
def choose(replicas, isr, live):
    return isr[0] if all(broker in live for broker in isr) else None
