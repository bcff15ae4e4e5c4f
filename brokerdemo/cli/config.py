"""`brokerdemo config get|set|unset|watch`: dynamic settings, and how long each broker takes to apply a change."""

import re
import textwrap
from collections.abc import Mapping, Sequence
from typing import Annotated
lazy import tomllib

import typer

from brokerdemo.broker.settings.names import NAME
from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.suggestions import suggest
lazy from brokerdemo.broker.security.access_values import decode_access
lazy from brokerdemo.broker.settings.assignments import (
    as_written,
    select,
    shown_settings,
    stored_name,
    unreadable_error,
)
lazy from brokerdemo.broker.settings.definitions import SETTINGS
lazy from brokerdemo.broker.settings.pasted import read_pasted
lazy from brokerdemo.cli import events, kafka_admin
lazy from brokerdemo.cluster import access_file
lazy from brokerdemo.cluster.replies import ConfigGetReply, SettingValue
lazy from brokerdemo.cluster.scope import Scope
lazy from brokerdemo.common.events import describe_rejection
lazy from brokerdemo.common.plurals import plural
lazy from brokerdemo.common.process_names import processes_name
lazy from brokerdemo.observe.statements.conditions import grouped

ScopeArgument = Annotated[
    str,
    typer.Argument(
        metavar="[SCOPE]",
        description="One of cluster (the default), broker:ID, topic:NAME or group:ID.",
        show_default=False,
    ),
]
_SETTING = re.compile(r"[^:=]*[._][^:=]*|[^:=]+=.*|(?!group:).*(:\s|[\r\n]).*", re.DOTALL)
"""Matches `num.partitions`, `KAFKA_NUM_PARTITIONS`, `KEY=VALUE` and pasted lines, but no scope."""
FURTHER_STEPS: dict[str, tuple[str, ...]] = {
    "num.partitions": ("applies to new topics; for an existing one", "topics", "alter", "NAME", "-p", "N"),
    "default.replication.factor": ("applies to new topics; an existing one needs a plan", "reassign", "apply", "FILE"),
    "offsets.topic.num.partitions": ("applies only until a group is first used; set it with up --set",),
    "transaction.state.log.num.partitions": ("applies only until a transaction is first used; set it with up --set",),
    "broker.rack": ("moves no replica; to spread the existing ones over the racks", "topics", "rebalance"),
}
"""The settings whose change leaves what exists as it is, each with a note and the words of a command, if any."""


def _with_scope(first: str, others: Sequence[str]) -> tuple[str, list[str]]:
    """Split a command's arguments into the scope and the settings. If the first is a setting, the scope is cluster."""
    return ("cluster", [first, *others]) if _SETTING.fullmatch(first) else (first, list(others))


def ask[Reply](call: verbs.Call[Reply], bootstrap: str, client_config: str) -> Reply:
    """Send a request to the supervisor or, with `--bootstrap` or `--client-config`, directly to the brokers."""
    if not bootstrap and not client_config:
        return opt.client().call(call)
    return kafka_admin.answer(call, bootstrap, client_config)


def add(app: typer.Typer) -> None:
    config = typer.Typer(no_args_is_help=True, rich_markup_mode=None)
    config.command(
        epilog=opt.examples(
            "brokerdemo config get                           # list all cluster settings",
            "brokerdemo config get reassign.delay.ms         # print one value",
            "brokerdemo config get broker:3 session.timeout.ms",
            "brokerdemo config get --access                  # print the users and ACLs",
        )
    )(get)
    config.command(
        "set",
        epilog=opt.examples(
            "brokerdemo config set reassign.delay.ms=3000",
            "brokerdemo config set topic:orders retention=10m",
            "brokerdemo config set cluster log.retention=168h",
            "brokerdemo config set topic:orders min.insync.replicas=2 segment=1h",
            "brokerdemo config set --access users.toml",
        ),
    )(set_)
    config.command(epilog=opt.examples("brokerdemo config unset topic:orders retention.ms"))(unset)
    config.command(epilog=opt.examples("brokerdemo config watch cluster"))(watch)
    app.add_typer(config, name="config", description="View and change settings at run time.")


def get(
    scope: ScopeArgument = "cluster",
    key: Annotated[str, typer.Argument(metavar="[KEY]", description="Print only the value of this setting.")] = "",
    access: Annotated[
        bool, typer.Option("--access", description="Print the users and ACLs as a file, without passwords.")
    ] = False,
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
) -> None:
    """Show settings and their current values.

    Lists each setting of the scope with the value in force, its default, and where the value comes from.
    \f
    If someone writes an invalid value to a znode, each broker keeps the last valid value until it restarts. This
    command then shows the value in force, and warns why the znode was rejected. If the brokers now differ, it shows the
    controller's value, and the warning lists the values of the other brokers.
    """
    if access:
        _check_only_access(scope, key, bootstrap, client_config)
        _show_access(as_json)
        return
    if not key and _SETTING.fullmatch(scope):
        scope, key = "cluster", scope
    reply = ask(verbs.config_get(scope=scope, key=key or None), bootstrap, client_config)
    if as_json:
        screen.emit(reply, schema="brokerdemo.settings/1")
        return
    settings = reply.get("settings", ())
    if key:
        screen.out(str(settings[0]["value"] if settings else reply["config"][key]))
        _warn_of_rejections(reply)
        return
    if not settings:  # the supervisor of an external cluster lists only the settings that are set
        screen.out("\n".join(f"{name}={value}" for name, value in reply["config"].items()) or "nothing is set")
        return
    for line in table_of(settings, screen.look().width):
        screen.out(line)
    _warn_of_rejections(reply)
    if unknown := sorted(reply["config"].keys() - {setting["name"] for setting in settings}):
        screen.warn(f"{reply['znode']} also holds {', '.join(unknown)}, which the brokers do not recognize")
        screen.say(f"  remove it: {suggest('config', 'unset', scope, unknown[0])}")


def _check_only_access(scope: str, *others: object) -> None:
    if scope != "cluster" or any(others):
        what = "--access takes no scope, setting, --bootstrap or --client-config"
        raise opt.usage(what, "leave them out; for another cluster, use kafka-acls and kafka-configs")


def _show_access(as_json: bool) -> None:
    stored = decode_access(opt.client().call(verbs.access_get())["access"].encode())
    text = access_file.format_access(stored.acls, stored.users)
    if as_json:
        acls = tomllib.loads(text).get("acls", [])
        screen.emit({"users": sorted(stored.users), "acls": acls}, schema="brokerdemo.access/1")
    else:
        screen.document(text.rstrip() or "# no users or ACLs")
    if stored.acls and not stored.has_authorizer:
        screen.warn("the ACLs have no effect, because the cluster has no authorizer")


def _change_access(action: str, path: str, within: str, as_json: bool) -> None:
    within_ms = opt.duration_ms(within, "--within")
    passwords, acls = access_file.parse(access_file.read(path))
    given = access_file.salted(passwords if action == "add" else dict.fromkeys(passwords, ""), acls)
    opt.client().call(verbs.access_change(action=action, access=access_file.as_argument(given), within_ms=within_ms))
    if as_json:
        _show_access(as_json)
    else:
        changed = f"{plural(len(given.users), 'user')} and {plural(len(given.acls), 'ACL')}"
        screen.out(f"{'Set' if action == 'add' else 'Removed'} {changed} on every broker.")


def _warn_of_rejections(reply: ConfigGetReply) -> None:
    """Say which values of a znode the brokers have rejected, and where they now use different ones."""
    if "rejected" not in reply:
        return
    for text, brokers in grouped((describe_rejection(entry), entry["broker"]) for entry in reply["rejected"]):
        screen.warn(f"rejected by {processes_name(brokers)}: {text}")
    screen.say("  In place of a rejected value, a broker uses the last valid one until it restarts.")
    for setting in reply["settings"]:
        by_broker = setting.get("by_broker", {})
        if by_value := grouped((value or "empty", int(broker)) for broker, value in by_broker.items()):
            values = (f"{value} on {processes_name(brokers)}" for value, brokers in by_value)
            screen.warn(f"{setting['name']} is {', and '.join(values)}")


def table_of(settings: Sequence[SettingValue], width: int) -> list[str]:
    """Format the settings as a table, with each description wrapped in the last column."""
    rows = [
        (setting["name"], setting["value"] or "-", setting["default"] or "-", setting["source"]) for setting in settings
    ]
    table = screen.table(("SETTING", "VALUE", "DEFAULT", "FROM"), rows)
    descriptions = [setting["does"] for setting in settings]
    if max(map(len, table)) > width:  # move the defaults into the descriptions
        table = screen.table(("SETTING", "VALUE", "FROM"), [(name, value, source) for name, value, _, source in rows])
        descriptions = [
            does if value == default else f"{does} Default: {default}."
            for does, (_, value, default, _) in zip(descriptions, rows, strict=True)
        ]
    left = max(len(line) for line in table) + 2
    paint = screen.look().paint
    lines = [paint(table[0], "dim")]
    is_beside = width - left >= 36  # on a narrow terminal, the description goes below the row
    indent = left if is_beside else 4
    for row, description in zip(table[1:], descriptions, strict=True):
        does = [paint(line, "dim") for line in textwrap.wrap(description, width - indent)]
        lines.append(row.ljust(left) + does.pop(0) if is_beside else row)
        lines += [" " * indent + line for line in does]
    return lines


def set_(
    scope: ScopeArgument = "cluster",
    settings: Annotated[
        list[str] | None, typer.Argument(metavar="KEY=VALUE...", description="Settings to change.")
    ] = None,
    access: Annotated[
        str, typer.Option("--access", metavar="FILE", description="Add the users and ACLs of this file, as `up` does.")
    ] = "",
    within: Annotated[str, opt.timeout("10s")] = "",
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
) -> None:
    """Change settings.

    Waits until every live broker has applied the change, and names the brokers, topics and groups whose own values win.
    \f
    An argument may also consist of [pasted lines](settings.md#pasted-settings).

    The brokers report how long a change took to apply only for this command, because they do not know when another
    client began its write.
    """
    if access:
        _check_only_access(scope, settings, bootstrap, client_config)
        _change_access("add", access, within, as_json)
        return
    scope, settings = _with_scope(scope, settings or ())
    lacks_equals_sign = len(settings) == 2 and "=" not in "".join(settings)
    may_repeat = lacks_equals_sign and settings[1] in shown_settings({settings[0]: settings[1]}).values()
    pair = "=".join(settings) if may_repeat else "KEY=VALUE"
    example = suggest("config", "set", scope, pair)
    if not settings:
        raise opt.usage("config set needs KEY=VALUE", example)
    wanted: dict[str, str] = {}
    for argument in settings:
        wanted |= _pasted(scope, argument) or opt.pairs([argument], example)
    _write(scope, wanted, within, bootstrap, client_config, as_json)


def _pasted(scope: str, argument: str) -> dict[str, str]:
    """Return the settings in a pasted text, or none if the argument is a single `KEY=VALUE` to take literally."""
    is_one_line = not re.search(r"[\r\n]", argument)
    starts_as_pair = re.match(rf"\s*{NAME}\s*=", argument)
    if is_one_line and (starts_as_pair or ": " not in argument):
        return {}
    pasted, kind = read_pasted(argument), Scope(scope).kind
    if starts_as_pair and len(pasted.settings) < 2:
        return {}  # a value of several lines, such as a key in PEM format
    if pasted.unreadable:
        invalid = SETTINGS.check(kind, select(kind, pasted.settings).config)[1]
        raise unreadable_error(pasted.unreadable, as_written(invalid, pasted.settings))
    return pasted.settings


def unset(
    scope: ScopeArgument = "cluster",
    keys: Annotated[list[str] | None, typer.Argument(metavar="KEY...", description="Settings to remove.")] = None,
    access: Annotated[
        str, typer.Option("--access", metavar="FILE", description="Remove the users and ACLs of this file.")
    ] = "",
    within: Annotated[str, opt.timeout("10s")] = "",
    bootstrap: opt.Bootstrap = "",
    client_config: opt.ClientConfig = "",
    as_json: opt.Json = False,
) -> None:
    """Remove settings, restoring their inherited or default values."""
    if access:
        _check_only_access(scope, keys, bootstrap, client_config)
        _change_access("remove", access, within, as_json)
        return
    scope, keys = _with_scope(scope, keys or ())
    if not keys:
        raise opt.usage("config unset needs the name of a setting", suggest("config", "unset", scope, "KEY"))
    # `config set` stores `retention=1h` as `retention.ms`. A short name that is itself stored is meant literally.
    full_names = {key: f"{key}.ms" if f"{key}.ms" in SETTINGS else stored_name(key) for key in keys}
    if any(key != full for key, full in full_names.items()):
        stored = ask(verbs.config_get(scope=scope), bootstrap, client_config)["config"]
        keys = [full if key not in stored and full in stored else key for key, full in full_names.items()]
    _write(scope, dict.fromkeys(keys), within, bootstrap, client_config, as_json)


def _write(
    scope: str, wanted: Mapping[str, str | None], within: str, bootstrap: str, client_config: str, as_json: bool
) -> None:
    within_ms = opt.duration_ms(within, "--within")
    reply = ask(verbs.config_set(scope=scope, settings=dict(wanted), within_ms=within_ms), bootstrap, client_config)
    if as_json:
        screen.emit(reply, schema="brokerdemo.config_set/1")
        return
    paint = screen.look().paint
    written = (f"{name}={value}" if value is not None else f"{name} unset" for name, value in reply["settings"].items())
    screen.out(f"{reply['znode']}  " + ("  ".join(written) or "is unchanged"))
    for applied in sorted(reply["applied"], key=lambda applied: float(applied["delay_ms"])):
        screen.out(f"  broker {applied['broker']}  {paint('applied', 'good')} after {applied['delay_ms']:.1f} ms")
    for warning in [*reply.get("overrides", ()), *reply.get("warning", "").splitlines()]:
        screen.warn(warning)
    for name in reply["settings"]:
        if name in FURTHER_STEPS:
            note, *command = FURTHER_STEPS[name]
            screen.say(f"  {name} {note}: {suggest(*command)}" if command else f"  {name} {note}")
    for key, bad in {rejected["key"]: rejected for rejected in reply.get("rejected", ())}.items():
        screen.warn(f"{reply['znode']} also holds {key}={bad['value']!r}, which the brokers reject: {bad['reason']}")
        screen.say(f"  remove it: {suggest('config', 'unset', scope, key)}")


def watch(scope: ScopeArgument = "cluster", as_json: opt.Json = False) -> None:
    """Watch a scope for changes.

    Prints the current settings of the scope, then each change as brokers apply or reject it. Press Ctrl-C to stop.
    """
    screen.stop_when_output_ends()
    client = opt.client()
    since = client.call(verbs.events())["last_seq"]
    reply = client.call(verbs.config_get(scope=scope))
    if as_json:
        screen.emit(reply, schema="brokerdemo.settings/1")
    else:
        settings = "  ".join(f"{key}={value}" for key, value in sorted(reply["config"].items()))
        nothing = "no valid setting" if "rejected" in reply else "nothing is set; the defaults apply"
        screen.out(f"{reply['znode']}  {settings or nothing}")
        _warn_of_rejections(reply)
    # Changes written directly to the znode by another client appear only in the brokers' events.
    about_settings = {"config_written", "config_applied", "config_rejected"}
    with client.request(verbs.events(follow=True, since=since)) as answers:
        for answer in answers:
            event = answer["event"]
            if event["event"] in about_settings and event.get("znode") == reply["znode"]:
                events.show(event, as_json=as_json)
