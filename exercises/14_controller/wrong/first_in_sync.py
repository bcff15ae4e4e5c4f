# dead: The ISR says which replicas have every record, not which are alive.
def choose(replicas, isr, live):
    return isr[0]
