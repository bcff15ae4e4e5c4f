# interrupted: It repairs a crash or a hang, but interrupts the healthy brokers and does not repair a cut link.
brokerdemo restart all
