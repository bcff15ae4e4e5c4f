"""Advice on how to call `certify`. No hint proposes what the user has already done."""

from collections.abc import Sequence

from brokerdemo.certify.options import INPUT_PARTITIONS, CertifyOptions
from brokerdemo.harness.programs.feed import Feed
from brokerdemo.harness.programs.program import BOOTSTRAP, BOOTSTRAP_VARIABLE
from brokerdemo.harness.programs.run_variables import PORT_VARIABLE, RUN_VARIABLE
from brokerdemo.judge.identifiers import IdPlaces, is_binary
from brokerdemo.judge.matching import TopicRecord

GIVE_ADDRESS = f"give it the address with {BOOTSTRAP} or ${BOOTSTRAP_VARIABLE}"
_NUMBER_THEM = 'put {n} into the id of each record, as in {"id": {n}}'


def on_exact_matching(options: CertifyOptions, outputs: Sequence[TopicRecord]) -> str:
    """Return how to tie each output to one input, given a sample of the outputs."""
    if not options.feed.is_numbered:
        return f"to match outputs exactly, {_NUMBER_THEM}, and let the output repeat it"
    if options.id_of:
        return "to match outputs exactly, choose an id that no two inputs share"
    if any(is_binary(record.value) for record in outputs) and not options.decode:
        how = options.written("--decode 'protoc --decode_raw'", "id_of=lambda record: parse(record.value).order_id")
        return f"to match outputs exactly, make their id readable, for example with {how}"
    return f"to match outputs exactly, let each repeat the id of its input, for example with {_example_ids(options)}"


def _example_ids(options: CertifyOptions) -> str:
    """Return the option that names the place of the id in the inputs and in the outputs."""
    in_inputs = "value" if options.feed.templates == Feed().templates else "field:id"
    places = [f"{options.reads or 'input'}={in_inputs}", f"{options.output_topics[0]}=header:order"]
    return options.written(" ".join(f"--id {place}" for place in places), f"id_of={places}")


def on_undecided_outputs(options: CertifyOptions) -> str:
    """Return how to get a verdict on outputs that no control could judge."""
    check = options.written("a --check that reads $BROKERDEMO_OUTPUTS", "check=lambda inputs, outputs: ...")
    state = f"; if it keeps state outside its working directory, name that by ${RUN_VARIABLE}"
    return f"assert the results with {check}" + ("" if RUN_VARIABLE in options.command else state)


def on_unmatched_ids(options: CertifyOptions) -> str:
    """Return what to do if the user's ids tie no output to an input."""
    if isinstance(options.id_of, IdPlaces):
        return "name the place of the id for each topic, as TOPIC=key, TOPIC=header:NAME or TOPIC=field:PATH"
    return "return the same id for an input and for its output"


def on_silence(options: CertifyOptions) -> str:
    """Return what to do about a service that commits its input and writes nothing."""
    if options.feed.is_numbered:
        return "feed more records that have an output"
    return f"the feed repeats its records, which the service may skip: {_NUMBER_THEM}"


def on_rejected_input(options: CertifyOptions) -> str:
    """Return what to do about a feed that delivers nothing."""
    contract = "a feed command gets a record on stdin, and exits with 0"
    if callable(options.deliver):
        contract = "a feed function must not raise an exception or return False"
    return contract if PORT_VARIABLE in options.command else f"let the service listen on ${PORT_VARIABLE}; {contract}"


def on_partial_output(options: CertifyOptions, unused_topics: Sequence[str]) -> str:
    """Return what to do about a service that writes some outputs, but has not got to work on all of its input."""
    if unused_topics:
        either = ",".join(options.output_topics)
        either = options.written(f"--writes {either}", f'writes="{either}"')
        return (
            f"it never wrote to {' or '.join(unused_topics)}; if an input needs an output in only one topic: {either}"
        )
    if options.id_field:
        return "check that an output has the same id as its input"
    if options.reads and options.topics[0].partitions == INPUT_PARTITIONS:
        single = options.written(f"--reads {options.reads}:1", f'reads="{options.reads}:1"')
        return f"if it reads only one partition: {single}"
    return "check that it handles the input of every partition"


def on_no_output(options: CertifyOptions, *, has_read: bool) -> str:
    """Return what to do about a service that has written nothing to its output topics."""
    steps = []
    if not has_read and BOOTSTRAP not in options.command:
        steps.append(GIVE_ADDRESS)
    first = options.feed.line(0, options.key_delimiter, end=b"").decode(errors="backslashreplace")[:60]
    remedies = {
        options.written("--feed-from", "records="): options.feed.templates == Feed().templates,
        options.written("-K", "key_delimiter="): not options.key_delimiter and not options.deliver,
        options.written("--header", "headers="): not options.feed.headers and not options.deliver,
        options.written("--encode", "encode="): not options.encode and not options.deliver,
    }
    if untried := [remedy for remedy, is_untried in remedies.items() if is_untried]:
        steps.append(f"if it cannot use the input {first!r}, see {', '.join(untried)}")
    return "; ".join([*steps, "check the topics' names"])
