"""Builds the errors with which brokers reject a topic or a setting that Apache Kafka rejects too.

Each message begins with the words of Kafka 4.3, because applications and their tests match those. Our own explanation,
which says what to do, follows them.
"""

from collections.abc import Sequence

from brokerdemo.broker import znodes
from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.broker.settings.model import GROUP, TOPIC
from brokerdemo.broker.settings.rejected import Rejected, explain
from brokerdemo.broker.settings.unsupported import is_unsupported
from brokerdemo.kafka.errors import ErrorCode, KafkaError


def topic_exists(name: str) -> KafkaError:
    return KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{name}' already exists.")


def invalid_name(name: str, reason: ValueError) -> KafkaError:
    """Return the error for a name that is invalid by itself, or that collides with another topic's."""
    try:
        znodes.check_topic_name(name)
        words = f"Topic '{name}' collides with existing topic"
    except ValueError:
        words = "Topic name is invalid"
    return KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"{words}: {reason}")


def invalid_partition_count(count: int, reason: ValueError) -> KafkaError:
    if count > 0:
        return KafkaError(ErrorCode.INVALID_PARTITIONS, str(reason))  # the limit is our own
    words = "Number of partitions was set to an invalid non-positive value."
    return KafkaError(ErrorCode.INVALID_PARTITIONS, f"{words} ({reason})")


def no_more_partitions(name: str, present: int, asked: int, reason: str) -> KafkaError:
    words = f"The topic {name} currently has {present} partition(s); {asked} would not be an increase."
    if asked == present:
        words = f"Topic already has {present} partition(s)."
    return KafkaError(ErrorCode.INVALID_PARTITIONS, f"{words} ({reason})")


def invalid_replication_factor(factor: int, brokers: int, reason: ValueError) -> KafkaError:
    words = "Replication factor must be larger than 0, or -1 to use the default value."
    if factor > 0:
        words = (
            f"Unable to replicate the partition {factor} time(s): The target replication factor of {factor} cannot be "
            f"reached because only {brokers} broker(s) are registered"
        )
    return KafkaError(ErrorCode.INVALID_REPLICATION_FACTOR, f"{words} ({reason})")


def invalid_assignment(includes: str, reason: str) -> KafkaError:
    """Return the error for a replica assignment. `includes` names the invalid part in Kafka's words."""
    message = f"The manual partition assignment includes {includes}. ({reason})"
    return KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, message)


def uneven_assignment(replicas: int, usual: int, reason: str) -> KafkaError:
    includes = (
        f"a partition with {replicas} replica(s), but this is not consistent with previous partitions, which have "
        f"{usual} replica(s)"
    )
    return invalid_assignment(includes, reason)


def not_a_list(name: str, operation: str) -> KafkaError:
    words = f"Can't {operation} to key {name} because its type is not LIST."
    return KafkaError(ErrorCode.INVALID_CONFIG, f"{words} ({name} is not a list: set its value as a whole)")


def invalid_config(scope: str, rejected: Sequence[Rejected]) -> KafkaError:
    """Return the error that names all invalid settings of a request. Kafka names only the first."""
    name, value = rejected[0].name, rejected[0].value
    reasons = "; ".join(explain(rejected))
    if name in SETTINGS and scope in SETTINGS[name].scopes:
        return KafkaError(ErrorCode.INVALID_CONFIG, f"Invalid value {value} for configuration {name}: {reasons}")
    if scope == TOPIC or (scope == GROUP and not is_unsupported(name)):
        words = f"Unknown {scope} config name: {name}"
    elif name in SETTINGS and not SETTINGS[name].scopes:
        words = f"Cannot update these configs dynamically: [{name}]"
    else:
        return KafkaError(ErrorCode.INVALID_CONFIG, reasons)  # Kafka would accept the setting
    return KafkaError(ErrorCode.INVALID_CONFIG, f"{words} ({reasons})")
