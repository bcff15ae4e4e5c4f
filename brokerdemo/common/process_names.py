"""The names of brokers and coordination servers in sentences. A broker is a number, and any other process a string."""

from collections.abc import Collection

from brokerdemo.common.plurals import listed, noun_for


def process_name(target: object) -> str:
    """Return the name of a fault's target for use in a sentence, such as `broker 3`."""
    return f"broker {target}" if isinstance(target, int) else str(target)


def processes_name(targets: Collection[object]) -> str:
    """Return the name of one or several targets for use in a sentence, such as `brokers 1-3 and coordination`."""
    brokers = sorted(target for target in targets if isinstance(target, int))
    names = sorted(str(target) for target in targets if not isinstance(target, int))
    if len(brokers) > 2 and brokers[-1] - brokers[0] == len(brokers) - 1:
        names.insert(0, f"brokers {brokers[0]}-{brokers[-1]}")
    elif brokers:
        names.insert(0, f"{noun_for(len(brokers), 'broker')} {','.join(map(str, brokers))}")
    return listed(names)


def processes_are(targets: Collection[object]) -> str:
    """Return the subject and the verb of a sentence about these processes, such as `brokers 1,2 are`."""
    return f"{processes_name(targets)} {noun_for(len(targets), 'is', 'are')}"
