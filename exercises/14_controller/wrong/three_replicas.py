# waits: looks at three replicas only
def choose(replicas, isr, live):
    return next((broker for broker in replicas[:3] if broker in isr and broker in live), None)
