"""The dashboard's HTTP server: the page, a stream of changes, replays, the report, and the buttons' commands.

It needs the extra `dashboard`. The buttons kill processes, so other web pages in the same browser must not be able to
trigger them:

* The server listens on loopback and accepts only loopback names in the Host header, which prevents DNS rebinding.
* A command needs the token. The token is in the fragment of the printed link, which browsers do not send. The
  link that opens a browser has a ticket instead (`tickets.py`).
* A command from another origin is rejected. No response permits CORS, and no GET request has a side effect.
* Only a fixed list of commands is accepted, and their target must be a broker, a coordination server or a demo client.
* An address that is shared with other hosts is read-only, even with the token.
"""

import fcntl
import json
import os
import re
import secrets
import signal
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable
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
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.suggestions import suggest
from brokerdemo.dashboard import tickets
from brokerdemo.dashboard.feed import Feed
from brokerdemo.dashboard.recording import PAGE, page_with
from brokerdemo.faults.base import ControlRequest
from brokerdemo.faults.kinds import KINDS, Kill, Pause

DEFAULT_PORT: Final = 18080
OWN_ADDRESS: Final = "127.0.0.1"
HOSTS: Final = [OWN_ADDRESS, "localhost"]
BODY_MAX_BYTES: Final = 4096
TARGET: Final = re.compile(r"\d{1,9}|coordination(:\d)?")
COMMANDS: Final = {
    "resume": ControlRequest("resume", {"wait": False}),
    **{kind.key: kind.request() for kind in (Kill, Pause)},  # each broker has buttons of its own for these
    **{name: kind.request(**kind.button.parameters) for name, kind in KINDS.items() if kind.button},
}
"""The faults that the page may inject, and the request on the control socket for each."""
TRAFFIC: Final = "traffic "
"""The prefix of the commands for the demo clients, such as `traffic kill`. The supervisor checks the rest."""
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


class _Headers:
    """ASGI middleware that adds the security headers to every response."""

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
        self._tickets = tickets.Tickets(token, time.time_ns())

    async def events(self, _request: Request) -> Response:
        return StreamingResponse(self._messages(), media_type="text/event-stream")

    async def _messages(self) -> AsyncIterator[bytes]:
        with self._feed.viewer() as viewer:
            while True:
                message = await viewer.next_message()
                yield b"data: " + json.dumps(message, separators=(",", ":")).encode() + b"\n\n"

    async def replay(self, request: Request) -> Response:
        replay = self._feed.view.recording.replay(request.path_params["fault"])
        return Response(status_code=404) if replay is None else JSONResponse(replay)

    async def report(self, _request: Request) -> Response:
        recording = self._feed.view.recording
        return Response(page_with(self._feed.place.name, [recording]), media_type="text/html")

    async def token(self, request: Request) -> Response:
        """Exchange a ticket for the token."""
        if reason := _wrong_origin(request):
            return _error(403, reason)
        if not self._tickets.redeem(request.headers.get("x-brokerdemo-ticket", ""), time.time_ns()):
            return _error(403, "this link works only once", "open the link that `brokerdemo dashboard` prints")
        return JSONResponse({"token": self._token})

    async def command(self, request: Request) -> Response:
        """Check a button's command `{verb, target}`, and pass it to the supervisor. After `by_ms`, it is rejected."""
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
            is_late = "by_ms" in asked and time.monotonic_ns() / 1e6 > asked["by_ms"]
        except ValueError, KeyError, TypeError, RecursionError:
            return _error(400, "a command is {verb, target}")
        if is_late:
            return _error(409, "the command arrived too late, so nothing was done")
        if not verb.startswith(TRAFFIC) and not (TARGET.fullmatch(target) and verb in {"heal", *COMMANDS}):
            return _error(400, "there is no such command")
        try:
            if verb.startswith(TRAFFIC):
                await self._feed.client.call(verbs.traffic(action=verb.removeprefix(TRAFFIC), target=target))
            elif verb == "heal":
                faults = self._feed.view.recording.values.get(f"broker {target}", {}).get("faults", {})
                await self._feed.client.call(verbs.heal(faults=list(faults)))
            else:
                name, arguments = COMMANDS[verb]
                await self._feed.client.call(name, targets=target, **arguments)
        except ClusterError as error:
            # No button waits for a recovery. The broker runs, and the headline says why it is not in sync yet.
            if error.code == Code.TIMED_OUT and error.result and error.result.get("restarted"):
                return JSONResponse({})
            if not await self._feed.is_up():  # the error would only name the control socket
                return _error(409, "the cluster is not running", suggest("up"))
            return _error(409, error.what, error.do)
        return JSONResponse({})

    def _rejection(self, request: Request) -> str:
        """Return the reason for rejecting a command request, or an empty string if it is authorised."""
        if reason := _wrong_origin(request):
            return reason
        given = request.headers.get("x-brokerdemo-token", "")
        if not secrets.compare_digest(given.encode(), self._token.encode()):
            return "a command needs the token of the link that `brokerdemo dashboard` prints"
        return ""


def _wrong_origin(request: Request) -> str:
    """Return why a request may change nothing, or an empty string if our own page has sent it over loopback."""
    # The sender chooses the Host header, but not the address of the socket that has accepted the connection.
    address, _port = request.scope.get("server") or ("", 0)
    if address != OWN_ADDRESS or request.url.hostname not in HOSTS:
        return "this address is for watching only"
    origin = request.headers.get("origin")
    if origin is not None and origin != f"http://{request.headers['host']}":
        return "another page may not give commands"
    if request.headers.get("sec-fetch-site", "same-origin") != "same-origin":
        return "another page may not give commands"
    return ""


def _error(status_code: int, what: str, do: str = "") -> Response:
    return JSONResponse({"error": {"what": what, "do": do}}, status_code=status_code)


def application(feed: Feed, token: str, share: str = "") -> Starlette:
    """Build the dashboard's ASGI application. `share` is an additional, read-only address for other hosts."""
    hosts = [*HOSTS, share] if share else HOSTS
    routes = _Routes(feed, token)
    return Starlette(
        routes=[
            Route("/events", routes.events),
            Route("/replays/{fault}", routes.replay),
            Route("/report.html", routes.report),
            Route("/commands", routes.command, methods=["POST"]),
            Route("/token", routes.token, methods=["POST"]),
            Mount("/", StaticFiles(directory=PAGE, html=True)),
        ],
        middleware=[Middleware(_Headers), Middleware(TrustedHostMiddleware, allowed_hosts=hosts, www_redirect=False)],
    )


# --- the link that the command prints


@dataclass(frozen=True, slots=True)
class Link:
    """The dashboard's port and token. They are stored in the state directory, so an open page survives a restart.

    `listener` is None if another process is already serving the dashboard.
    """

    port: int
    token: str
    listener: socket.socket | None

    @property
    def url(self) -> str:
        """The dashboard's URL. The token is in the fragment, which browsers do not send."""
        return f"http://127.0.0.1:{self.port}/#t={self.token}"

    def url_for_browser(self) -> str:
        """Return a URL that works only once, and so may be in the arguments of a process."""
        return f"http://127.0.0.1:{self.port}/#once={tickets.issue(self.token, time.time_ns())}"


def take_link(place: state_dir.StateDir, port: int | None) -> Link:
    """Lock the cluster's dashboard file and listen on a port, or return the link of a dashboard that is running.

    The lock is held until this process exits. Without `port`, it tries the previous port, the default port, and then
    any free port; 0 means any free port. Raises ClusterError (CONFLICT) if the requested port cannot be used.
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
    """Return the port and the token in the dashboard file, or an empty dict if it is new or damaged."""
    try:
        content = json.loads(os.pread(fd, 4096, 0))
    except ValueError:
        return {}
    return content if isinstance(content, dict) else {}


def _listen(port: int | None, usual: int) -> socket.socket:
    """Listen on `port`. Without one, take the first that is free of `usual`, the default port and any port."""
    for candidate in [usual, DEFAULT_PORT, 0] if port is None else [port]:
        try:
            return socket.create_server((OWN_ADDRESS, candidate))
        except OSError as error:
            reason = str(error.strerror)
        except OverflowError as error:  # the port number is out of range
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
    """Serve a cluster's dashboard until SIGINT or SIGTERM, or with `until_down` until the cluster stops.

    `ready` is called once requests are being served. `shared` is a second listening socket, for read-only access.
    """
    config = Config()
    share = shared.getsockname()[0] if shared else ""
    config.bind = [f"fd://{listening.detach()}" for listening in (listener, shared) if listening]
    config.accesslog = config.errorlog = None
    config.include_server_header = False
    config.graceful_timeout = 0.0
    # Without a shutdown trigger, hypercorn would install its own signal handlers.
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
