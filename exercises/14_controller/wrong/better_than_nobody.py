# lost: If no in-sync replica is alive, this controller elects one that is out of sync.
def choose(replicas, isr, live):
    alive = [broker for broker in isr if broker in live] or live
    return alive[0] if alive else None
