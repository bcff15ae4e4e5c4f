"""HTTP server of the dashboard: the page, its stream of changes, replays, the report, and the commands of the buttons.

Needs the extra `dashboard`.

Buttons that kill processes must obey the user alone, and not another web page in the same browser:

(1) The server listens on loopback, and answers only requests for a loopback name. So no other site can reach it under
    a name of its own (DNS rebinding).
(2) A command needs the token. It is in the link that the command line prints, after the `#` that browsers do not send.
(3) A command from a page of another origin is rejected. No response permits CORS, and no GET has an effect.
(4) Commands are a closed list, and name brokers by number.
(5) An address that is shared with others shows the page, and takes no command, whoever has the token.
"""

import fcntl
import json
import os
import re
import secrets
import signal
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import trio
from hypercorn.config import Config
from hypercorn.trio import serve as serve_http
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.dashboard.page_state import headline
from brokerdemo.dashboard.recording import PAGE, Recording, page_with
from brokerdemo.errors import ClusterError, Code
from brokerdemo.observe.event_types import Ack, Event
from brokerdemo.observe.fault_kinds import KINDS, ControlRequest

DEFAULT_PORT: Final = 18080
OWN_ADDRESS: Final = "127.0.0.1"
HOSTS: Final = [OWN_ADDRESS, "localhost"]
BODY_MAX_BYTES: Final = 4096
TARGET: Final = re.compile(r"\d{1,9}|coordination(:\d)?")
COMMANDS: Final = {
    "resume": ControlRequest("resume", {"wait": False}),
    **{name: kind.request for name, kind in KINDS.items() if kind.request},
}
"""What the buttons may do beside `heal`: requests of the control socket, and their arguments beside `targets`."""
POLICY: Final = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; "
    b"frame-ancestors 'none'; base-uri 'none'; form-action 'none'"
)
HEADERS: Final = (
    (b"cache-control", b"no-store"),
    (b"content-security-policy", POLICY),
    (b"cross-origin-resource-policy", b"same-origin"),
    (b"referrer-policy", b"no-referrer"),
    (b"x-content-type-options", b"nosniff"),
)
COALESCE_S: Final = 0.03
HEARTBEAT_S: Final = 2.0
ACKS_EVERY_S: Final = 0.25
ACKS_WINDOW_NS: Final = 20_000_000_000
RECHECK_S: Final = 0.3
"""How often the feed looks whether a stopped cluster runs again. Nothing announces that."""


class Viewer:
    """What one page has not been told yet.

    Changes wait here until they are sent, the newest value of each key only: a page that reads slowly gets fewer
    messages, and never an old state.
    """

    def __init__(self) -> None:
        self._pending: dict[str, Any] = {}
        self._wake = trio.Event()

    def notify(self, **message: Any) -> None:
        """Add to the next message. Changes are merged, and everything else is replaced."""
        if "values" in message:
            self._pending.clear()
        for name in ("changes", "causes"):
            if name in message:
                message[name] = self._pending.get(name, {}) | message[name]
        self._pending |= message
        self._wake.set()

    async def next_message(self) -> dict[str, Any]:
        """Wait for news; a heartbeat when there is none for two seconds."""
        with trio.move_on_after(HEARTBEAT_S):
            await self._wake.wait()
            await trio.sleep(COALESCE_S)
        self._wake = trio.Event()
        message, self._pending = self._pending, {}
        return {"now_ms": time.monotonic_ns() / 1e6, **message}


class Feed:
    """Follows one cluster by name, also when it is stopped and started again."""

    def __init__(self, cluster: str) -> None:
        self.place = state_dir.layout(cluster)
        self.client = AsyncControlClient(self.place.socket_path)
        self.recording = Recording()
        self._viewers: set[Viewer] = set()
        self._somebody_looks = trio.Event()

    @contextmanager
    def viewer(self) -> Iterator[Viewer]:
        """A viewer for as long as a page is open; it begins with the whole state."""
        viewer = Viewer()
        viewer.notify(values=self._values())
        self._viewers.add(viewer)
        self._somebody_looks.set()
        try:
            yield viewer
        finally:
            self._viewers.discard(viewer)
            if not self._viewers:
                self._somebody_looks = trio.Event()

    def _values(self) -> dict[str, Any]:
        values = self.recording.values
        buttons = {name: kind.button for name, kind in KINDS.items() if kind.button}
        return {**values, "headline": headline(values), "fault_kinds": buttons}

    def _notify(self, **message: Any) -> None:
        for viewer in self._viewers:
            viewer.notify(**message)

    async def run(self, *, until_down: bool = False) -> None:
        """Follow the cluster until cancelled, or until it is stopped."""
        self.recording = Recording(state_dir.recorded_events(self.place))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._count_acks)
            while True:
                while await self._is_up():
                    self.recording = Recording(state_dir.recorded_events(self.place))
                    with suppress(ClusterError):  # the cluster is stopped, or this reader fell behind
                        await self._follow()
                if self.recording.stopped():
                    self._notify(values=self._values())
                if until_down:
                    await trio.sleep(2 * COALESCE_S)  # so that open pages are told
                    nursery.cancel_scope.cancel()
                await trio.sleep(RECHECK_S)

    async def _is_up(self) -> bool:
        """Whether the supervisor answers. A look at the cluster's lock could keep `up` from taking it."""
        try:
            await self.client.call("ping")
        except ClusterError:
            return False
        return True

    async def _follow(self) -> None:
        async with self.client.request("events", follow=True, since=self.recording.last_seq) as answers:
            self._notify(values=self._values())
            async for answer in answers:
                event: Event = answer["event"]
                changes = self.recording.apply(event)
                if changes and self._viewers:
                    changes["headline"] = headline(self.recording.values)
                    causes = {key: event["event"] for key in changes if key.startswith("znode ")}
                    self._notify(changes=changes, causes=causes)

    async def _count_acks(self) -> None:
        """Ask for the acknowledged records of the last seconds, while a page is open."""
        while True:
            await self._somebody_looks.wait()
            since_ns = time.monotonic_ns() - ACKS_WINDOW_NS
            partitions: list[list[Ack]] = []
            with suppress(ClusterError):
                partitions = (await self.client.call("acks", since_ns=since_ns))["partitions"]
            self._notify(acks={"since_ms": since_ns / 1e6, "partitions": partitions})
            await trio.sleep(ACKS_EVERY_S)


class _Headers:
    """Adds the headers that protect the page to every response."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                message["headers"] = [*message.get("headers", ()), *HEADERS]
            await send(message)

        await self._app(scope, receive, send_with_headers)


class _Routes:
    def __init__(self, feed: Feed, token: str) -> None:
        self._feed = feed
        self._token = token

    async def events(self, _request: Request) -> Response:
        return StreamingResponse(self._messages(), media_type="text/event-stream")

    async def _messages(self) -> AsyncIterator[bytes]:
        with self._feed.viewer() as viewer:
            while True:
                message = await viewer.next_message()
                yield b"data: " + json.dumps(message, separators=(",", ":")).encode() + b"\n\n"

    async def replay(self, request: Request) -> Response:
        replay = self._feed.recording.replay(request.path_params["fault"])
        return Response(status_code=404) if replay is None else JSONResponse(replay)

    async def report(self, _request: Request) -> Response:
        recording = self._feed.recording
        return Response(page_with(self._feed.place.name, [recording]), media_type="text/html")

    async def command(self, request: Request) -> Response:
        if reason := self._rejection(request):
            return _error(403, reason)
        body = b""
        async for piece in request.stream():
            body += piece
            if len(body) > BODY_MAX_BYTES:
                return _error(413, "a command is short")
        try:
            asked = json.loads(body)
            verb, target = str(asked["verb"]), str(asked["target"])
        except (ValueError, KeyError, TypeError, RecursionError):
            return _error(400, "a command is {verb, target}")
        if not TARGET.fullmatch(target) or verb not in {"heal", *COMMANDS}:
            return _error(400, "there is no such command")
        try:
            if verb == "heal":
                faults = self._feed.recording.values.get(f"broker {target}", {}).get("faults", {})
                await self._feed.client.call("heal", faults=list(faults))
            else:
                name, arguments = COMMANDS[verb]
                await self._feed.client.call(name, targets=target, **arguments)
        except ClusterError as error:
            return _error(409, error.what, error.do)
        return JSONResponse({})

    def _rejection(self, request: Request) -> str:
        """Return why this request may not change anything, or an empty text if it may."""
        # The sender chooses the Host header, but not the address of the socket that has accepted the connection.
        address, _port = request.scope.get("server") or ("", 0)
        if address != OWN_ADDRESS or request.url.hostname not in HOSTS:
            return "this address is for watching only"
        origin = request.headers.get("origin")
        if origin is not None and origin != f"http://{request.headers['host']}":
            return "another page may not give commands"
        if request.headers.get("sec-fetch-site", "same-origin") != "same-origin":
            return "another page may not give commands"
        given = request.headers.get("x-brokerdemo-token", "")
        if not secrets.compare_digest(given.encode(), self._token.encode()):
            return "a command needs the token of the link that `brokerdemo dashboard` prints"
        return ""


def _error(status_code: int, what: str, do: str = "") -> Response:
    return JSONResponse({"error": {"what": what, "do": do}}, status_code=status_code)


def application(feed: Feed, token: str, share: str = "") -> Starlette:
    """The routes of the dashboard; `share` is the address at which others may watch."""
    hosts = [*HOSTS, share] if share else HOSTS
    routes = _Routes(feed, token)
    return Starlette(
        routes=[
            Route("/events", routes.events),
            Route("/replays/{fault}", routes.replay),
            Route("/report.html", routes.report),
            Route("/commands", routes.command, methods=["POST"]),
            Mount("/", StaticFiles(directory=PAGE, html=True)),
        ],
        middleware=[Middleware(_Headers), Middleware(TrustedHostMiddleware, allowed_hosts=hosts, www_redirect=False)],
    )


# --- the link that the command prints


@dataclass(frozen=True, slots=True)
class Link:
    """Port and token, which the state directory keeps, so that an open page goes on with the next dashboard.
    `listener` is None if another process serves it already."""

    port: int
    token: str
    listener: socket.socket | None

    @property
    def url(self) -> str:
        """The address with the token after `#`, which browsers do not send."""
        return f"http://127.0.0.1:{self.port}/#t={self.token}"


def take_link(place: state_dir.StateDir, port: int | None) -> Link:
    """Become the dashboard of this cluster, or find the one that serves. The lock is held until this process ends.

    `port` None is the last one, or the default, or any free one; 0 is any free one. ClusterError 4 if another program
    has the port that was asked for.
    """
    place.prepare()
    fd = os.open(place.dashboard, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    known = _known_link(fd)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(fd)
        return Link(known["port"], known["token"], None)
    listener = _listen(port, known.get("port", DEFAULT_PORT))
    link = Link(listener.getsockname()[1], known.get("token") or secrets.token_hex(16), listener)
    os.ftruncate(fd, 0)
    os.pwrite(fd, json.dumps({"port": link.port, "token": link.token}).encode(), 0)
    return link


def _known_link(fd: int) -> dict[str, Any]:
    try:
        found = json.loads(os.pread(fd, 4096, 0))
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}


def _listen(port: int | None, usual: int) -> socket.socket:
    for one in [usual, DEFAULT_PORT, 0] if port is None else [port]:
        try:
            return socket.create_server((OWN_ADDRESS, one))
        except OSError as error:
            reason = str(error.strerror)
        except OverflowError as error:  # there is no such port
            reason = str(error)
    raise ClusterError(Code.CONFLICT, f"port {port} cannot be used", reason, "brokerdemo dashboard --port 0")


# --- the process


def run(
    cluster: str,
    listener: socket.socket,
    token: str,
    *,
    until_down: bool,
    ready: Callable[[], None],
    shared: socket.socket | None = None,
) -> None:
    """Serve the dashboard of a cluster on a listening socket until SIGINT or SIGTERM, or until the cluster is stopped.

    `ready` is called when requests are answered. At the address of `shared`, others may watch.
    """
    config = Config()
    share = shared.getsockname()[0] if shared else ""
    config.bind = [f"fd://{one.detach()}" for one in (listener, shared) if one]
    config.accesslog = config.errorlog = None
    config.include_server_header = False
    config.graceful_timeout = 0.0
    # Without a trigger of ours hypercorn would take the program's signals.
    forever: Callable[..., Awaitable[None]] = trio.sleep_forever

    async def serve() -> None:
        feed = Feed(cluster)
        http = partial(serve_http, application(feed, token, share), config, shutdown_trigger=forever)  # type: ignore[arg-type]
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async with trio.open_nursery() as nursery:

                async def end() -> None:
                    await anext(signals)
                    nursery.cancel_scope.cancel()

                nursery.start_soon(end)
                await nursery.start(http)
                ready()
                await feed.run(until_down=until_down)
                nursery.cancel_scope.cancel()

    trio.run(serve)
