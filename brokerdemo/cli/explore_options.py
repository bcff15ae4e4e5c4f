"""Checks the options of `explore`, and turns them into an exploration, either a new one or one that is resumed."""

import hashlib
import os
import re
import shlex
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime
from pathlib import Path
from typing import Any

from brokerdemo.cli import program_options
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.up_settings import Setting, chosen_behaviour
from brokerdemo.client.connection import Address
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.durations import NS_PER_MS
from brokerdemo.errors import ClusterError, Code
from brokerdemo.explore import saved_progress
from brokerdemo.explore.clean_runs import CleanRuns
from brokerdemo.explore.destination import DESTINATION, parse_destination, parse_point
from brokerdemo.explore.execution import Subject
from brokerdemo.explore.exploration import Exploration
from brokerdemo.explore.offers import offered_records
from brokerdemo.explore.plan import Plan
from brokerdemo.explore.saved_progress import SavedProgress
from brokerdemo.harness.control.cluster_spec import ClusterSpec
from brokerdemo.kafka.request_faults import INPUT, Point
from brokerdemo.listeners import LOOPBACK
from brokerdemo.settings.assignments import parse_assignments

BROKERS = 3
SESSION_TIMEOUT_MS = 10_000
"""The brokers' session timeout. By default no fault waits for it, so it is long enough for a busy machine."""
JOBS_PER_CORE, JOBS_MAX = 4, 12
"""The usual limit of parallel runs. Only runs that mostly wait may exceed it; see `explore/exploration.py`."""
RECORDS_DEFAULT, RECORDS_MAX = 12, 10_000
INSTANCES_MAX = 16
NOT_SAVED = "(not saved)"
_BEHAVIOUR = ("kafka-version", "like-kafka", "session-timeout", "certificates", "set", "racks")
_MAY_CHANGE = ("jobs", "proxy_host")
_NAMES_IN_ERRORS = {"command": "the command", "kafka_version": "the Kafka version (--kafka-version)"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options that decide what is explored and how it is judged, as they were typed. `--resume` restores them."""

    command: str = ""
    topic: list[str] = field(default_factory=list)
    feed: str = ""
    feed_from: str = ""
    key_delimiter: str = ""
    feed_command: str = ""
    id_field: str = ""
    once: bool = False
    ordered: bool = False
    odd_input: bool = False
    setup: str = ""
    check: str = ""
    destination: str = ""
    proxy_host: str = ""
    instances: str = "1"
    at: list[str] = field(default_factory=list)
    accept: list[str] = field(default_factory=list)
    strict: bool = False
    within: str = "15s"
    jobs: str = ""
    host: str = ""
    advertise: str = ""
    tls: bool = False
    sasl: str = ""
    kafka_version: str = ""
    like_kafka: str = ""
    session_timeout: str = ""
    certificates: str = ""
    set: str = ""
    racks: str = ""

    @property
    def behaviour(self) -> dict[str, Setting]:
        """The options for the brokers' behaviour that are set, as `chosen_behaviour` returns them."""
        texts = {name: getattr(self, name.replace("-", "_")) for name in _BEHAVIOUR}
        return {name: Setting(text, f"--{name}") for name, text in texts.items() if text}

    def with_behaviour(self, behaviour: Mapping[str, Setting]) -> "Options":
        texts: dict[str, Any] = {name.replace("-", "_"): setting.value for name, setting in behaviour.items()}
        return replace(self, **texts)


def new_exploration(options: Options, origin: Path | None = None) -> Exploration:
    """Return an exploration that has not begun. Relative paths refer to `origin`. Raises ClusterError (usage)."""
    cluster = _cluster(options)
    subject = _subject(options, origin, has_slow_failovers=cluster.fails_over_slowly)
    points = list(dict.fromkeys(map(_point, options.at)))
    _check_points(points, options, subject.plan)
    jobs_max = min(JOBS_MAX, JOBS_PER_CORE * _cores())
    takes_turns = options.check and not subject.needs_isolation
    return Exploration(
        subject=subject, clean=CleanRuns(subject.plan, options.id_field or None), cluster=cluster,
        directory=state_dir.home() / "runs" / f"explore-{datetime.now():%Y%m%d-%H%M%S}-{os.getpid()}",
        points=points, are_chosen=bool(points), needs_crash=not points,
        needs_destination=bool(options.destination) and not points,
        accept=tuple(map(_pattern, options.accept)), strict=options.strict, like_kafka=cluster.has_kafka_timing,
        jobs=opt.whole_if_given(options.jobs, "--jobs", 1) or (1 if takes_turns else jobs_max),
        zookeeper_jobs=1 if options.jobs or re.search(r"\bcd ", options.command) else jobs_max,
        are_jobs_chosen=bool(options.jobs), cores=_cores(), odd_input=options.odd_input,
    )  # fmt: skip


def resumed_exploration(given: Options, folder: str) -> tuple[Exploration, Options]:
    """Return the exploration that is saved in a folder, and its options. Raises ClusterError (usage).

    `given` has either no command and no options, or the same ones as before. Only `--jobs` and `--proxy-host`
    may change, and the credentials of `--sasl`, which are not saved, must be given again.
    """
    directory = Path(folder).absolute()
    saved = saved_progress.load(directory)
    defaults, do = asdict(Options()), f"brokerdemo explore --resume {shlex.quote(folder)}"
    options = Options(**{name: saved.options.get(name, default) for name, default in defaults.items()})
    if options.sasl:
        if not given.sasl:
            raise ClusterError(Code.USAGE, "--resume: --sasl is missing", "passwords are not saved", f"{do} --sasl ...")
        options = replace(options, sasl=given.sasl)
    if given.command:  # a saved value may have come from a file or a variable
        chosen = chosen_behaviour(
            **{name.replace("-", "_"): setting.value for name, setting in given.behaviour.items()}
        )
        found = {
            name: setting
            for name, setting in chosen.items()
            if name in options.behaviour and name not in given.behaviour
        }
        given = given.with_behaviour(found)
    for name, value in asdict(given).items():
        is_given = given.command or value != defaults[name]
        if is_given and name not in _MAY_CHANGE and _meaning(name, value) != _meaning(name, getattr(options, name)):
            changed = _NAMES_IN_ERRORS.get(name, f"--{name.replace('_', '-')}")
            why = "the finished points would not be comparable with the others"
            raise ClusterError(Code.USAGE, f"--resume: {changed} is not as in that exploration", why, do)
    options = replace(options, **{name: getattr(given, name) or getattr(options, name) for name in _MAY_CHANGE})
    exploration = new_exploration(options, None if given.command else saved.origin)
    if _input_digest(exploration) != saved.input_digest:
        what = f"--resume: {options.feed_from} has changed since that exploration"
        raise ClusterError(Code.USAGE, what, "", "restore the input, or explore without --resume")
    exploration.directory, exploration.points, exploration.outcomes = directory, saved.points, saved.outcomes
    return exploration, options


def _meaning(name: str, value: Any) -> object:
    """Return an option's value for a comparison. Texts of settings are the same despite comments and line ends."""
    return parse_assignments(value) if name == "set" else value


def save_progress(exploration: Exploration, options: Options) -> None:
    if options.sasl:
        options = replace(options, sasl=NOT_SAVED)
    SavedProgress(
        options=asdict(options), origin=exploration.subject.origin, input_digest=_input_digest(exploration),
        points=exploration.points, outcomes=exploration.outcomes,
    ).save(exploration.directory)  # fmt: skip


def _input_digest(exploration: Exploration) -> str:
    digest = hashlib.sha256()
    for key, value in exploration.subject.feed.templates:
        digest.update(b"%r %d " % (key, len(value)))
        digest.update(value)
    return digest.hexdigest()


def _cluster(options: Options) -> ClusterSpec:
    cluster = program_options.cluster_options(
        options.host, options.advertise, options.tls, options.sasl, options.behaviour,
        session_timeout_ms=SESSION_TIMEOUT_MS,
    )  # fmt: skip
    return ClusterSpec(cluster).changed(brokers=BROKERS, topics=(), base_port=0, logs_requests=True)


def _subject(options: Options, origin: Path | None, *, has_slow_failovers: bool) -> Subject:
    program_options.check_commands(options.command, options.check, options.setup, options.feed_command)
    topics = tuple(TopicSpec.parse(text) for text in options.topic)
    if too_wide := [spec for spec in topics if spec.rf > BROKERS]:
        raise opt.usage(
            f"topic {too_wide[0].name} cannot have more replicas than the {BROKERS} brokers", "--topic orders:2"
        )
    feed_from = os.fspath(origin / options.feed_from) if origin and options.feed_from else options.feed_from
    feed = program_options.feed(feed_from, options.key_delimiter)
    records = _records(options, len(feed.templates))
    within_ms = opt.duration_ms(options.within, "--within")
    if not within_ms:
        raise opt.usage("--within must be greater than 0", "--within 15s")
    plan = Plan(
        topics=[spec.name for spec in topics], within_ns=within_ms * NS_PER_MS, once=options.once,
        ordered=options.ordered, strict=options.strict, instances=_instances(options.instances),
        has_check=bool(options.check), has_setup=bool(options.setup), has_feed_command=bool(options.feed_command),
        has_destination=bool(options.destination), has_slow_failovers=has_slow_failovers,
    )  # fmt: skip
    if options.feed_command:
        plan = replace(plan, inputs=offered_records(feed.record(index) for index in range(records)))
    elif records:
        inputs = feed.records(topics[0].name, topics[0].partitions, records)
        plan = replace(plan, inputs=inputs, partitions=topics[0].partitions, topics=plan.topics[1:])
    return Subject(
        command=options.command, plan=plan, topics=topics, feed=feed, key_delimiter=options.key_delimiter,
        check=options.check, setup=options.setup, feed_command=options.feed_command,
        destination=_destination(options.destination),
        host=LOOPBACK if options.host in ("", "localhost") else options.host,
        proxy_host=options.proxy_host or LOOPBACK, origin=origin or Path.cwd(),
    )  # fmt: skip


def _records(options: Options, templates: int) -> int:
    """Return the number of records that each run is fed."""
    records = 0
    if options.feed:
        records = opt.whole(options.feed, "--feed")
    elif options.feed_from or options.feed_command:
        records = max(RECORDS_DEFAULT, templates)
    if records > RECORDS_MAX:
        raise opt.usage(f"each run can be fed at most {RECORDS_MAX} records", f"--feed {RECORDS_DEFAULT}")
    if options.feed_command and not records:
        raise opt.usage("--feed-command needs at least one record", f"--feed {RECORDS_DEFAULT}")
    if records and not options.topic and not options.feed_command:
        raise opt.usage("the feed needs a topic to write to", "brokerdemo explore ... --topic orders --feed 12")
    return records


def _destination(text: str) -> Address | None:
    try:
        return parse_destination(text) if text else None
    except ValueError as error:
        raise opt.usage(f"--destination: {error}", "--destination 127.0.0.1:5432") from None


def _check_points(points: list[Point], options: Options, plan: Plan) -> None:
    """Raise ClusterError (usage) if the program lacks what a requested fault needs."""
    requests = {point.request for point in points}
    if options.odd_input or INPUT in requests:
        if options.feed_command:
            raise opt.usage("odd input cannot be fed through --feed-command", "put odd records into --feed-from")
        if not plan.inputs:
            raise opt.usage("odd input needs input to go between", "brokerdemo explore ... --topic orders --feed 12")
    if DESTINATION in requests and not options.destination:
        raise opt.usage("--at names a fault of the destination, and there is none", "--destination 127.0.0.1:5432")


def _cores() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def _instances(text: str) -> int:
    if not 1 <= (instances := opt.whole(text, "--instances")) <= INSTANCES_MAX:
        raise opt.usage(f"--instances must be from 1 to {INSTANCES_MAX}", "--instances 2")
    return instances


def _point(text: str, option: str = "--at") -> Point:
    try:
        return parse_point(text)
    except ValueError as error:
        raise opt.usage(f"{option}: {error}", "brokerdemo on --help") from None


def _pattern(text: str) -> str:
    return text if "*" in text else str(_point(text, "--accept"))
