"""Advice on how to call `certify`. No hint proposes what the user has already done."""

from collections.abc import Sequence
from math import ceil

from brokerdemo.common.plurals import listed
from brokerdemo.testing.certify.options import CertifyOptions
from brokerdemo.testing.harness.programs.feed import FIRST_NUMBER, Feed
from brokerdemo.testing.harness.programs.program import BOOTSTRAP, BOOTSTRAP_VARIABLE
from brokerdemo.testing.harness.programs.run_variables import PORT_VARIABLE
from brokerdemo.testing.harness.programs.service_spec import DELIVERED, INPUT_PARTITIONS
from brokerdemo.testing.judge.identifiers import IdPlaces, is_binary
from brokerdemo.testing.judge.matching import TopicRecord, parts_of

GIVE_ADDRESS = f"give it the address with {BOOTSTRAP} or ${BOOTSTRAP_VARIABLE}"


def on_exact_matching(options: CertifyOptions, outputs: Sequence[TopicRecord]) -> str:
    """Return how to tie each output to one input, given a sample of the outputs."""
    if not options.service.feed.is_numbered:
        return f"to match outputs exactly, {_number_them(options)}, and let the output repeat it"
    if options.service.id_of:
        return "to match outputs exactly, choose an id that no two inputs share"
    if any(is_binary(record.value) for record in outputs) and not options.service.decode:
        how = options.service.written("--decode 'protoc --decode_raw'", "id_of=lambda record: parse(record.value).id")
        return f"to match outputs exactly, make their id readable, for example with {how}"
    outputs_topics = listed(options.service.output_topics)
    return f"to match outputs exactly, let each record in {outputs_topics} repeat {_place_of_number(options)}"


def _parts_of_first_input(options: CertifyOptions) -> list[tuple[str, str, str]]:
    record = options.service.feed.stamped(0)
    return list(parts_of(TopicRecord("", -1, -1, record.key, record.value, tuple(record.headers))))


def _place_of_number(options: CertifyOptions) -> str:
    """Return the part of the user's inputs that has `{n}`, such as `the field orderId of its input in orders`."""
    places = (
        f"{part} {name}".strip() for part, name, text in _parts_of_first_input(options) if str(FIRST_NUMBER) in text
    )
    place = next(places, "value")
    place = "number" if place == "value" else place
    topic = options.counted_topic or DELIVERED
    return f"the {place} of its input" + ("" if topic == DELIVERED else f" in {topic}")


def _number_them(options: CertifyOptions) -> str:
    fields = [name for part, name, _ in _parts_of_first_input(options) if part == "field"]
    among = f", whichever of {listed(list(dict.fromkeys(fields))[:4])} that is" if len({*fields}) > 1 else ""
    return f"put {{n}} into the id of each record{among}"


def on_slow_start(options: CertifyOptions, waited_s: float) -> str:
    """Return how to give a program more time to start."""
    minutes = ceil(3 * waited_s / 60)
    option = options.service.written(f"--within {minutes}m", f'within="{minutes}m"')
    return f"it may still be starting, and {option} gives it more time"


def on_unmatched_ids(options: CertifyOptions) -> str:
    """Return what to do if the user's ids tie no output to an input."""
    if isinstance(options.service.id_of, IdPlaces):
        topic = options.service.output_topics[0]
        return f"name the place of the id for each topic, as {topic}=key, {topic}=header:NAME or {topic}=field:PATH"
    return "return the same id for an input and for its output"


def on_silence(options: CertifyOptions) -> str:
    """Return what to do about a service that commits its input and writes nothing."""
    if options.service.feed.is_numbered:
        return "feed more records that have an output"
    return f"the feed repeats its records, which the service may skip: {_number_them(options)}"


def on_rejected_input(options: CertifyOptions) -> str:
    """Return what to do about a feed that delivers nothing."""
    contract = "a feed command gets a record on stdin, and exits with 0"
    if callable(options.service.deliver):
        contract = "a feed function must not raise an exception or return False"
    return contract if PORT_VARIABLE in options.command else f"let the service listen on ${PORT_VARIABLE}; {contract}"


def on_partial_output(options: CertifyOptions, unused_topics: Sequence[str]) -> str:
    """Return what to do about a service that writes some outputs, but has not got to work on all of its input."""
    if unused_topics:
        either = ",".join(options.service.output_topics)
        either = options.service.written(f"--writes {either}", f'writes="{either}"')
        return (
            f"it never wrote to {' or '.join(unused_topics)}; if an input needs an output in only one topic: {either}"
        )
    if options.service.id_field:
        return "check that an output has the same id as its input"
    if options.counted_topic and options.service.topics[0].partitions == INPUT_PARTITIONS:
        single = options.service.written(f"--reads {options.counted_topic}:1", f'reads="{options.counted_topic}:1"')
        return f"if it reads only one partition: {single}"
    return "check that it handles the input of every partition"


def on_no_output(options: CertifyOptions, *, has_read: bool) -> str:
    """Return what to do about a service that has written nothing to its output topics."""
    steps = []
    if not has_read and BOOTSTRAP not in options.command:
        steps.append(GIVE_ADDRESS)
    service = options.service
    first = service.line(0).decode(errors="backslashreplace")[:60]
    uses_our_producer = not service.deliver
    remedies = {
        service.written("--feed-from", "records="): service.feed.templates == Feed().templates,
        service.written("-K", "key_delimiter="): uses_our_producer and not service.key_delimiter,
        service.written("--header", "headers="): uses_our_producer and not service.feed.headers,
        service.written("--encode", "encode="): uses_our_producer and not service.encode,
    }
    if untried := [remedy for remedy, is_untried in remedies.items() if is_untried]:
        steps.append(f"if it cannot use the input {first!r}, see {', '.join(untried)}")
    return "; ".join([*steps, "check the topics' names"])
