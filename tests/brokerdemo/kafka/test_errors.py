"""Error codes, against kio's table."""

from brokerdemo.kafka.errors import ErrorCode, KafkaError


def test_numbers_names_and_retriability_are_kafkas() -> None:
    from kio.schema.errors import ErrorCode as Theirs

    theirs = {code.value: (code.name, code.retriable) for code in Theirs}
    for code in ErrorCode:
        assert (code.name.lower(), code.retriable) == theirs[code]


def test_an_unknown_code_is_an_unknown_error() -> None:
    assert ErrorCode(9999) is ErrorCode.UNKNOWN_SERVER_ERROR


def test_an_exception_takes_its_message_and_retriability_from_its_code() -> None:
    error = KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS)
    assert error.retriable
    assert "min.insync.replicas" in str(error)
    assert str(KafkaError(ErrorCode.INVALID_CONFIG, "cleanup.policy=compact is not supported")).startswith("cleanup")
