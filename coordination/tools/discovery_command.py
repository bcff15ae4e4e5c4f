"""`coordination discovery register|resolve|list|dns|serve`: service discovery for scripts, and for other programs."""

import argparse
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial

import trio

import coordination
from coordination.discovery import ServiceDiscovery, ServiceInstance
from coordination.text_files import TextFileError, parse_json
from coordination.tools import recipe_commands
from coordination.tools.commands import Exit, fail, port_number

_EXAMPLES = """\
  coordination discovery register shop 10.0.0.1:80 -- ./shop     # registered while the command runs
  coordination discovery resolve shop                            # 10.0.0.1:80, one line for each instance
  coordination discovery list                                    # the services
  coordination discovery dns --domain services.internal --port 5353
  coordination discovery serve --port 8090                       # HTTP, as curator-x-discovery-server

exit codes: 0 done, 2 usage, 3 no instance, 5 no answer"""


def run(argv: list[str]) -> int:
    made = recipe_commands.parser("discovery", "Register services and find them.", _EXAMPLES)
    made.add_argument("--base-path", default="/services", help="default %(default)s")
    actions = made.add_subparsers(dest="action", required=True, metavar="ACTION", parser_class=argparse.ArgumentParser)
    register = actions.add_parser("register", help="register an instance until Ctrl-C, or while a command runs")
    register.add_argument("name")
    register.add_argument("address", metavar="HOST:PORT")
    register.add_argument("--payload", type=_payload, help="any JSON")
    register.add_argument("command", nargs=argparse.REMAINDER, metavar="-- COMMAND")
    actions.add_parser("resolve", help="the addresses of a service").add_argument("name")
    actions.add_parser("list", help="the services")
    for action, port, what in (("dns", 5353, "answer DNS queries"), ("serve", 8090, "answer over HTTP")):
        server = actions.add_parser(action, help=what)
        server.add_argument("--host", default="127.0.0.1", help="address to listen on; default %(default)s")
        server.add_argument("--port", type=port_number, default=port, help="default %(default)s; 0: any")
        if action == "dns":
            server.add_argument("--domain", default="services.internal", help="default %(default)s")
            server.add_argument("--ttl", type=_ttl, default=1, metavar="SECONDS", help="how long resolvers may keep it")
    options = made.parse_args(argv)
    try:
        return recipe_commands.run(options, partial(ACTIONS[options.action], options))
    except ModuleNotFoundError as error:
        hint = "pip install 'brokerdemo[discovery]'"
        return fail(f"{options.action} needs the package {error.name}", hint, Exit.ENVIRONMENT, options.json)


def _payload(text: str) -> object:
    try:
        return parse_json(os.fsencode(text), "--payload")
    except TextFileError as error:
        raise argparse.ArgumentTypeError(error.reason) from None


def _ttl(text: str) -> int:
    if not 0 <= (seconds := int(text)) < 1 << 31:
        raise argparse.ArgumentTypeError(f"{text} is out of range; DNS allows 0 to {(1 << 31) - 1} seconds")
    return seconds


async def _register(options: argparse.Namespace, zk: coordination.Client) -> int:
    host, _, port = options.address.rpartition(":")
    if not host or not (port.isascii() and port.isdigit() and 0 < int(port[:9]) < 65536):
        return fail(f"{options.address} is no HOST:PORT", "10.0.0.1:80", as_json=options.json)
    instance = ServiceInstance(options.name, host.strip("[]"), int(port), payload=options.payload)

    @asynccontextmanager
    async def registered() -> AsyncIterator[ServiceInstance]:
        async with ServiceDiscovery(zk, options.base_path) as discovery:
            yield await discovery.register(instance)

    command = recipe_commands.command_of(options)
    if command:
        return await recipe_commands.run_while(zk, registered(), command)
    async with registered() as made:
        recipe_commands.print_result(options, {"id": made.id}, f"registered {made.id}; Ctrl-C ends it")
        await trio.Event().wait()  # until Ctrl-C
    return 0


async def _resolve(options: argparse.Namespace, zk: coordination.Client) -> int:
    instances = await ServiceDiscovery(zk, options.base_path).query_for_instances(options.name)
    enabled = [instance for instance in instances if instance.enabled]
    for instance in enabled:
        port = instance.port or instance.ssl_port
        host = f"[{instance.address}]" if ":" in instance.address else instance.address
        fields = {"id": instance.id, "address": instance.address, "port": port, "payload": instance.payload}
        recipe_commands.print_result(options, fields, f"{host}:{port}" if port else host)
    return 0 if enabled else Exit.NO_NODE


async def _list(options: argparse.Namespace, zk: coordination.Client) -> int:
    discovery = ServiceDiscovery(zk, options.base_path)
    for name in await discovery.query_for_names():
        count = len(await discovery.query_for_instances(name))
        recipe_commands.print_result(options, {"name": name, "instances": count}, f"{name}  {count}")
    return 0


async def _dns(options: argparse.Namespace, zk: coordination.Client) -> int:
    from coordination.discovery import dns_server

    serve = partial(dns_server.serve, zk, domain=options.domain, ttl_s=options.ttl)
    return await _serve(options, serve, f"dns://{options.host}:")


async def _http(options: argparse.Namespace, zk: coordination.Client) -> int:
    from coordination.discovery import http_server

    return await _serve(options, partial(http_server.serve, zk), "")


async def _serve(options: argparse.Namespace, serve: Callable[..., Awaitable[None]], scheme: str) -> int:
    class Started:
        def started(self, value: object) -> None:
            recipe_commands.print_result(
                options, {"url": f"{scheme}{value}"}, f"serving at {scheme}{value}; Ctrl-C ends it"
            )

    await serve(host=options.host, port=options.port, base_path=options.base_path, task_status=Started())
    return 0


ACTIONS = {"register": _register, "resolve": _resolve, "list": _list, "dns": _dns, "serve": _http}
