"""The HTTP endpoints: the admin server (/commands) and Prometheus metrics (/metrics). Requires the `admin` extra.

ZooKeeper counterparts: JettyAdminServer, PrometheusMetricsProvider.
"""

import hmac
import html
import json
import math
import os
import shlex
import socket
from collections.abc import Awaitable, Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import trio
from prometheus_client import CollectorRegistry, Metric, ProcessCollector, generate_latest
from prometheus_client.registry import Collector
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import FileResponse, HTMLResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp

from coordination.http_server import Guard, metrics_application, serve_http
from coordination.processors.stats import Histogram
from coordination.properties import ConfigError, is_loopback
from coordination.secret import Secret
from coordination.server import four_letter_words, server_metrics
from coordination.server.admin_config import IDLE_TIMEOUT_MS, AdminSettings
from coordination.server.four_letter_words import ACTIONS, PRIMARY_NAMES, QUERIES, SNAPSHOT
from coordination.server.server_config import Config
from coordination.server.server_log import ServerLog
from coordination.server.server_stats import ServerStats
from coordination.text_files import TextFileError, read_bytes, without_bom


def start_admin_ports(
    nursery: trio.Nursery,
    config: Config,
    listeners: list[tuple[str, socket.socket]],
    stats: ServerStats,
    take_snapshot: TakeSnapshot | None,
    server_log: ServerLog,
) -> None:
    """Start the admin server ("admin") and /metrics ("metrics") on their listeners. Their errors are only logged."""
    for name, listener in listeners:
        host, port = listener.getsockname()[:2]
        server_log.write(f"serving_{name}", host=host, port=port)
        if not is_loopback(host):
            server_log.write("exposed", name=name, host=host, what="anyone who can reach this address can read it")

        def failed(error: BaseException, name: str = name) -> None:
            server_log.write("http_request_failed", name=name, what=repr(error))

        def stopped(error: BaseException, name: str = name) -> None:
            server_log.write("http_failed", name=name, what=str(error))

        idle_timeout_ms = IDLE_TIMEOUT_MS
        if name == "admin" and config.admin is not None:
            pages = admin_application(config.admin, stats, take_snapshot, failed)
            idle_timeout_ms = config.admin.idle_timeout_ms
        elif config.metrics is not None:
            pages = _metrics_application(config.metrics.allowed_hosts_on(host), stats, failed)
        nursery.start_soon(serve_http, pages, listener, stopped, idle_timeout_ms)


TOKEN_LENGTH_MIN = 16
type TakeSnapshot = Callable[[], Awaitable[Path | None]]


def admin_application(
    settings: AdminSettings,
    stats: ServerStats,
    take_snapshot: TakeSnapshot | None,
    failed: Callable[[BaseException], None],
) -> ASGIApp:
    """Return the ASGI application for /commands and /commands/<name>, wrapped in a `Guard`.

    GET runs queries. Commands that modify state need a POST with the header `Authorization: Bearer <token>`, where the
    token is the content of admin.tokenFile. Without that file they are rejected. `take_snapshot` is None for an
    in-memory server. Raises `ConfigError` if the token file is unusable.
    """
    pages = _Pages(settings, stats, take_snapshot)
    routes = [Route(settings.command_url + tail, pages.listing) for tail in ("", "/")]
    routes.append(Route(settings.command_url + "/{name}", pages.command, methods=["GET", "POST"]))
    return Guard(Starlette(routes=routes), settings.allowed_hosts, failed)


class _Pages:
    def __init__(self, settings: AdminSettings, stats: ServerStats, take_snapshot: TakeSnapshot | None) -> None:
        self._settings = settings
        self._stats = stats
        self._take_snapshot = take_snapshot
        self._next_snapshot_at = float("-inf")
        self._token = None if settings.token_file is None else read_token(settings.token_file)

    async def listing(self, _: Request) -> Response:
        names = sorted(names[0] for names in (*QUERIES, *(ACTIONS if self._token else ())))
        url = html.escape(self._settings.command_url)
        return HTMLResponse("".join(f'<a href="{url}/{name}">{name}</a>\n<br/>\n' for name in names))

    async def command(self, request: Request) -> Response:
        alias = request.path_params["name"]
        name = PRIMARY_NAMES.get(alias)
        if name is None:
            return _json({"command": alias, "error": f"Unknown command: {alias}"})
        if all(names[0] != name for names in ACTIONS):
            if request.method == "POST":
                return _rejection(name, 405, "use GET for this command", {"Allow": "GET"})
            return _json(four_letter_words.query(self._stats, name))
        if self._token is None:
            return _rejection(name, 403, "disabled: this command changes state, so it needs admin.tokenFile")
        if request.method != "POST":
            return _rejection(name, 405, "this command changes state: use POST with the token", {"Allow": "POST"})
        if not self._is_authorized(request):
            headers = {"WWW-Authenticate": "Bearer"}
            return _rejection(name, 401, "send `Authorization: Bearer` with the token of admin.tokenFile", headers)
        if name == SNAPSHOT:
            return await self._snapshot(request)
        return _json(four_letter_words.act(self._stats, name, request.query_params))

    def _is_authorized(self, request: Request) -> bool:
        assert self._token is not None
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        return scheme.lower() == "bearer" and hmac.compare_digest(token.strip().encode(), self._token.reveal())

    async def _snapshot(self, request: Request) -> Response:
        if not self._settings.snapshot_enabled or self._take_snapshot is None:
            return _rejection(SNAPSHOT, 503, "snapshots are off (admin.snapshot.enabled), or this server is in memory")
        now = trio.current_time()
        if now < self._next_snapshot_at:
            return _rejection(SNAPSHOT, 429, "too soon after the previous snapshot (admin.rateLimiterIntervalInMS)")
        self._next_snapshot_at = now + self._settings.snapshot_every_us / 1e6
        path = await self._take_snapshot()
        if path is None:
            return _rejection(SNAPSHOT, 500, "the snapshot could not be written; the server's log says why")
        zxid = path.name.split(".")[1]
        headers = {"last_zxid": f"0x{zxid}", "snapshot_size": str(path.stat().st_size)}
        if request.query_params.get("streaming", "true").lower() == "true":
            return FileResponse(path, headers=headers, media_type="application/octet-stream")
        return _json(four_letter_words.answer(SNAPSHOT, {}), headers=headers)


def read_token(path: Path) -> Secret:
    """Read the admin token. Raises `ConfigError` if other users can access the file or the token is too short."""
    try:
        if os.stat(path).st_mode & 0o077:
            raise ConfigError(f"admin.tokenFile={path} can be read by others. Run: chmod 600 {shlex.quote(str(path))}")
        token = without_bom(read_bytes(path)).strip()
    except TextFileError as error:
        raise ConfigError(f"admin.tokenFile={path} cannot be read: {error.reason}. Check the path.") from None
    except OSError as error:
        raise ConfigError(f"admin.tokenFile={path} cannot be read: {error.strerror}. Check the path.") from None
    if len(token) < TOKEN_LENGTH_MIN:
        raise ConfigError(
            f"admin.tokenFile={path} holds a token of {len(token)} bytes; use at least {TOKEN_LENGTH_MIN}."
        )
    return Secret(token)


def _json(fields: dict[str, Any], status: int = 200, headers: dict[str, str] | None = None) -> Response:
    text = json.dumps(fields, indent=2, default=str) + "\n"
    return Response(text, status, headers, media_type="application/json")


def _rejection(name: str, status: int, why: str, headers: dict[str, str] | None = None) -> Response:
    return _json({"command": name, "error": why}, status, headers)


_QUANTILES = {server_metrics.BASIC: ("0.5",), server_metrics.ADVANCED: ("0.5", "0.9", "0.99")}


def _metrics_application(
    allowed_hosts: Iterable[str] | None, stats: ServerStats, failed: Callable[[BaseException], None]
) -> ASGIApp:
    """Return the ASGI application for /metrics, wrapped in a `Guard`.

    Metric names match ZooKeeper 3.9 exactly, so counters lack the `_total` suffix that Prometheus recommends.
    """
    registry = CollectorRegistry()
    registry.register(_Catalogue(stats))
    ProcessCollector(registry=registry)

    async def render(_headers: object) -> bytes:
        return exposition(registry)

    return metrics_application(render, allowed_hosts, failed)


def exposition(registry: CollectorRegistry) -> bytes:
    """Render the metrics in Prometheus's text format.

    The client library appends `_total` to counter names in HELP and TYPE lines, but not in samples. The two must agree,
    so the suffix is removed here.
    """
    lines = generate_latest(registry).decode().split("\n")
    for at, line in enumerate(lines):
        if line.startswith("# ") and not line.startswith(("# HELP process_", "# TYPE process_")):
            mark, kind, name, rest = line.split(" ", 3)
            lines[at] = f"{mark} {kind} {name.removesuffix('_total')} {rest}"
    return "\n".join(lines).encode()


class _Catalogue(Collector):
    def __init__(self, stats: ServerStats) -> None:
        self._stats = stats

    def collect(self) -> Iterator[Metric]:
        for name, kind, value in server_metrics.collect(self._stats):
            if isinstance(value, Histogram):
                metric = Metric(name, name, "summary")
                for quantile in _QUANTILES[kind]:
                    measured = value.percentile(float(quantile)) if value.count else math.nan
                    metric.add_sample(name, {"quantile": quantile}, measured)
                metric.add_sample(f"{name}_count", {}, value.count)
                metric.add_sample(f"{name}_sum", {}, value.total)
            elif isinstance(value, dict):
                metric = Metric(name, name, "gauge" if kind == server_metrics.GAUGE_SET else "counter")
                for namespace, number in value.items():
                    metric.add_sample(name, {"key": namespace}, number)
            else:
                metric = Metric(name, name, kind)
                metric.add_sample(name, {}, value)
            yield metric
