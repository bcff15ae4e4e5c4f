"""An HTTP front end for service discovery, compatible with curator-x-discovery-server. Needs the `discovery` extra.

GET /v1/service                  list the service names
GET /v1/service/NAME             list the instances of a service
GET /v1/service/NAME/ID          get one instance; PUT registers it and DELETE unregisters it
GET /v1/anyservice/NAME          get a random instance
GET /openapi.json                the OpenAPI description of these routes
"""

import json
import random
import re
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import trio
from hypercorn.config import Config
from hypercorn.trio import serve as serve_http
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from coordination.client.client import Client
from coordination.connect_string import host_and_port
from coordination.discovery.discovery import BASE_PATH, ServiceDiscovery
from coordination.discovery.instance import ServiceInstance, check_json, check_ports, encode, fields_of, from_fields
from coordination.errors import BadArgumentsError, ConnectionLossError, NoAuthError, SessionExpiredError
from coordination.recipes.base import move_on_in_outage
from coordination.text_files import parse_json

OUTAGE_WAIT_S = 1.0  # after this time, a request fails once ZooKeeper has been silent for about a second
BODY_BYTES_MAX = 1 << 20  # about the largest value that a znode can hold
NO_CONTENT_FIELDS = ("port", "sslPort", "uriSpec")  # omitted from responses when null


def shown(instance: ServiceInstance) -> dict[str, Any]:
    """Return an instance in the JSON form of Curator's REST server, whose payload has no type information.

    Another client may have stored a payload that is not valid JSON. NaN and infinities become null, so that one such
    instance does not make the whole service unreadable.
    """
    fields = {name: value for name, value in fields_of(instance).items() if value or name not in NO_CONTENT_FIELDS}
    try:
        text = json.dumps(fields, ensure_ascii=False).encode(errors="replace")  # replaces lone surrogates
        return dict(check_json(json.loads(text, parse_constant=lambda _constant: None)))
    except ValueError, RecursionError:  # nested too deeply
        return shown(replace(instance, payload=None))


def openapi() -> dict[str, Any]:
    """Return the OpenAPI description of the routes."""
    text, number = {"type": "string"}, {"type": "integer"}
    name, instance = ({"$ref": f"#/components/schemas/{schema}"} for schema in ("Name", "Instance"))
    fields: dict[str, Any] = dict.fromkeys(("name", "id", "address", "uriSpec"), text)
    fields |= dict.fromkeys(("port", "sslPort", "registrationTimeUTC"), number)
    fields |= {"payload": {}, "serviceType": {"type": "string", "enum": ["STATIC", "PERMANENT"]}}
    schemas = {"Name": {"type": "object", "properties": {"name": text}}}
    schemas["Instance"] = {"type": "object", "required": ["name", "id", "address", "serviceType"], "properties": fields}

    def content(schema: dict[str, Any]) -> dict[str, Any]:
        return {"content": {"application/json": {"schema": schema}}}

    routes: dict[str, Any] = {}
    for route, method, summary, answer, others in (
        ("/v1/service", "get", "the services", {"type": "array", "items": name}, ()),
        ("/v1/service/{name}", "get", "the instances of a service", {"type": "array", "items": instance}, ()),
        ("/v1/service/{name}/{id}", "get", "one instance", instance, ("404",)),
        ("/v1/service/{name}/{id}", "put", "register an instance", None, ("400",)),
        ("/v1/service/{name}/{id}", "delete", "unregister an instance", None, ()),
        ("/v1/anyservice/{name}", "get", "any instance", instance, ("404",)),
    ):
        named = re.findall(r"\w+(?=})", route)
        parameters = [{"name": each, "in": "path", "required": True, "schema": text} for each in named]
        done = {"description": "done", **(content(answer) if answer else {})}
        responses = {"201" if method == "put" else "200": done, "503": {"description": "ZooKeeper does not answer"}}
        responses["403"] = {"description": "an ACL forbids it"}
        operation = {"summary": summary, "responses": responses | {code: {"description": summary} for code in others}}
        body = {"requestBody": {"required": True, **content(instance)}} if method == "put" else {}
        routes.setdefault(route, {"parameters": parameters})[method] = operation | body
    info = {"title": "Service discovery", "version": "1"}
    return {"openapi": "3.1.0", "info": info, "paths": routes, "components": {"schemas": schemas}}


type Handler = Callable[[Request], Awaitable[Response]]


def _with_error_responses(zk: Client, handler: Handler) -> Handler:
    """Wrap a handler to respond with 400 for an invalid name, 403 if an ACL forbids it, and 503 during an outage."""

    async def handle(request: Request) -> Response:
        try:
            with move_on_in_outage(zk, trio.current_time() + OUTAGE_WAIT_S):
                return await handler(request)
        except BadArgumentsError as error:
            return _error(str(error))
        except NoAuthError as error:
            return _error(str(error), 403)
        except ConnectionLossError, SessionExpiredError:
            pass
        return _error("the coordination service does not answer; try again", 503)

    return handle


class _Routes:
    def __init__(self, discovery: ServiceDiscovery) -> None:
        self._discovery = discovery

    async def names(self, _request: Request) -> Response:
        return JSONResponse([{"name": name} for name in await self._discovery.query_for_names()])

    async def instances(self, request: Request) -> Response:
        instances = await self._discovery.query_for_instances(request.path_params["name"])
        return JSONResponse([shown(instance) for instance in instances])

    async def any_instance(self, request: Request) -> Response:
        instances = await self._discovery.query_for_instances(request.path_params["name"])
        return JSONResponse(shown(random.choice(instances))) if instances else Response(status_code=404)

    async def instance(self, request: Request) -> Response:
        name, id_ = request.path_params["name"], request.path_params["id"]
        if request.method == "PUT":
            return await self._put(request, name, id_)
        instance = await self._discovery.query_for_instance(name, id_)
        if request.method == "DELETE":
            if instance is not None:
                await self._discovery.unregister(instance)
            return Response()
        return JSONResponse(shown(instance)) if instance is not None else Response(status_code=404)

    async def _put(self, request: Request, name: str, id_: str) -> Response:
        body = b""
        async for piece in request.stream():
            body += piece
            if len(body) > BODY_BYTES_MAX:
                return _error(f"an instance has at most {BODY_BYTES_MAX} bytes", 413)
        try:
            record = check_json(parse_json(body, "the request body"))
            if not isinstance(record, dict):
                raise ValueError("a service instance must be a JSON object")
            instance = check_ports(from_fields(record))
            encode(instance)  # raises ValueError for invalid Unicode, or unbalanced braces in the URI template
        except ValueError as error:
            return _error(str(error))
        if (instance.name, instance.id) != (name, id_):
            return _error("the name and id of the instance must match the URL path")
        if instance.service_type.is_dynamic:
            return _error("serviceType must be STATIC or PERMANENT: a dynamic instance needs its own session")
        await self._discovery.register(instance)
        return Response(status_code=201)


def _error(why: str, status_code: int = 400) -> Response:
    return JSONResponse({"error": why}, status_code=status_code)


async def _openapi(_request: Request) -> Response:
    return JSONResponse(openapi())


def application(discovery: ServiceDiscovery, allowed_hosts: list[str]) -> Starlette:
    """Return the ASGI application.

    Requests whose Host header is not in `allowed_hosts` are rejected, which prevents DNS rebinding attacks.
    """
    routes, guarded = _Routes(discovery), partial(_with_error_responses, discovery.zk)
    return Starlette(
        routes=[
            Route("/v1/service", guarded(routes.names)),
            Route("/v1/service/{name}", guarded(routes.instances)),
            Route("/v1/service/{name}/{id}", guarded(routes.instance), methods=["GET", "PUT", "DELETE"]),
            Route("/v1/anyservice/{name}", guarded(routes.any_instance)),
            Route("/openapi.json", _openapi),
        ],
        middleware=[Middleware(TrustedHostMiddleware, allowed_hosts=allowed_hosts)],
    )


async def serve(
    zk: Client,
    *,
    host: str = "127.0.0.1",
    port: int = 8090,
    base_path: str = BASE_PATH,
    static_lifetime_ms: int = 60_000,
    task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve HTTP until cancelled. `nursery.start` returns the server's URL.

    STATIC instances that have not been re-registered for `static_lifetime_ms` are unregistered, including those that
    were not registered through this server.
    """
    config = Config()
    listener = socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    url = f"http://{host_and_port(host, listener.getsockname()[1])}"
    config.bind = [f"fd://{listener.detach()}"]
    config.accesslog = config.errorlog = None
    config.graceful_timeout = 0.0
    hosts = ["*"] if host in ("0.0.0.0", "::") else [host, "localhost", "127.0.0.1"]
    async with ServiceDiscovery(zk, base_path) as discovery, trio.open_nursery() as nursery:
        nursery.start_soon(_delete_old, discovery, static_lifetime_ms)
        # Without an explicit shutdown trigger, hypercorn would install its own signal handlers.
        run = partial(serve_http, application(discovery, hosts), config, shutdown_trigger=trio.sleep_forever)  # type: ignore[arg-type]
        await nursery.start(run)
        task_status.started(url)


async def _delete_old(discovery: ServiceDiscovery, lifetime_ms: int) -> None:
    """Periodically unregister stale STATIC instances.

    HTTP clients have no session, so they re-register as a heartbeat.
    """
    while True:
        await trio.sleep(lifetime_ms / 2000)
        # After an outage, `discovery` renews the session.
        with suppress(ConnectionLossError, SessionExpiredError, NoAuthError):
            await discovery.unregister_stale(lifetime_ms)
