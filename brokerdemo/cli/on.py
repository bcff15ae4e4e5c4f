"""The command `on`, which arms a request fault until `heal` removes it."""

from typing import Annotated

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.suggestions import suggest
from brokerdemo.faults.active import lasting_fault
from brokerdemo.kafka.request_faults import ACTIONS, SIGNALS_CLIENT, Action


def _request_faults_help() -> str:
    """Return the table of faults in the help of `on`."""
    lines = ["\b", "WHEN:FAULT (WHEN is before or after the request takes effect):"]
    for action, traits in ACTIONS.items():
        name = "ERROR_NAME" if action is Action.ERROR else action.value
        for row in traits.help:
            moments = ["before"] if traits.before else []
            if traits.after and not row.only_before:
                moments.append("after")
            fault = f"{'|'.join(moments)}:{name}" + (f"={row.duration}" if row.duration else "")
            lines.append(f"  {fault:<28}  {row.text}")
    return "\n".join(lines) + "\n\n"


def add(app: typer.Typer) -> None:
    app.command(
        epilog=_request_faults_help()
        + opt.examples(
            "brokerdemo on 'Produce#3:after:drop' --topic orders",
            "brokerdemo on OffsetCommit:before:NOT_COORDINATOR --times 5",
            "brokerdemo on EndTxn:after:kill_client --pid 4711",
        )
    )(on)


def on(
    point: Annotated[
        str,
        typer.Argument(
            metavar="REQUEST#NTH:WHEN:FAULT",
            description="The request, its occurrence (default: the first) and the fault, such as "
            "'Produce#3:after:drop'.",
        ),
    ],
    topic: Annotated[
        str, typer.Option("--topic", metavar="NAME", description="Match only requests for this topic.")
    ] = "",
    group: Annotated[
        str, typer.Option("--group", metavar="ID", description="Match only requests for this consumer group.")
    ] = "",
    client: Annotated[
        str, typer.Option("--client", metavar="ID", description="Match only requests with this client id.")
    ] = "",
    times: Annotated[
        str, typer.Option("--times", metavar="N", description="Apply the fault to N consecutive matching requests.")
    ] = "1",
    pid: Annotated[
        str, typer.Option("--pid", metavar="PID", description="Process for kill_, stop_ and pause_client.")
    ] = "",
    as_json: opt.Json = False,
) -> None:
    """Inject a fault when a specific Kafka request arrives.

    Matching requests are counted across all brokers. Run `heal` to remove the fault.
    \f
    These rules also apply to `brokers.on(...)` in a test:

    * If two faults match the same request, the older one triggers, and the newer one waits for the next request.
    * A held request is lost if its connection closes.
    * With `kill_broker=10s`, the dead broker stays registered for 10 s, whatever the session timeout is.
    * `SASL_AUTHENTICATION_FAILED` without a duration rejects one login. The broker closes the connection after the
      error, and emits `login_rejected`, as it does for a wrong password. If you count requests, a login takes one
      SaslAuthenticate with PLAIN, and two with SCRAM.

    Args:
        --topic: The name may contain `*`. If a request covers several topics, an error such as
            `TOPIC_AUTHORIZATION_FAILED` hits only this topic. An error of the coordinator, such as `NOT_COORDINATOR`,
            rejects the whole request.
        --client: The cluster's own clients, such as the prober, are affected only if this option names them.
    """
    signals = next((action for action in SIGNALS_CLIENT if f":{action}" in point), None)
    if bool(signals) != bool(pid):
        what = f"{signals} needs --pid, the client" if signals else f"--pid is only for {', '.join(SIGNALS_CLIENT)}"
        raise opt.usage(what, suggest("on", "OffsetCommit:before:kill_client", "--pid", "4711"))
    if signals is Action.PAUSE_CLIENT and "=" not in point:
        raise opt.usage("pause_client needs a duration", suggest("on", "Produce:before:pause_client=60s", "--pid", pid))
    if f":{Action.SECOND_INSTANCE}" in point:
        raise opt.usage("only `explore` can start a second instance", "hold the request: on Heartbeat:before:hold")
    if topic and "@" in point:
        raise opt.usage(f"{point!r} already includes a topic", "leave out --topic")
    armed = opt.client().call(
        verbs.on(
            at=f"{point}@{topic}" if topic else point,
            group=group,
            client=client,
            times=opt.whole(times, "--times", 1),
            pid=opt.whole_if_given(pid, "--pid", 2),
        ),
    )
    if as_json:
        screen.emit({"faults": [armed]}, schema="brokerdemo.faults/1")
    else:
        screen.out(f"{armed['fault']}  {lasting_fault(armed)}")
        screen.say(f"  once it triggers: {suggest('timeline')}     to remove it: {suggest('heal', armed['fault'])}")
