"""`coordination discovery register|resolve|list|dns|serve`: service discovery from the command line."""

import argparse
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial

import trio

import coordination
from coordination.discovery import ServiceDiscovery, ServiceInstance
from coordination.properties import PORT_MAX
from coordination.text_files import TextFileError, parse_json
from coordination.tools import recipe_commands
from coordination.tools.commands import Exit, fail, port_number
lazy from coordination.discovery import dns_server, http_server
lazy from coordination.discovery.instance import check_json

_EXAMPLES = """\
  coordination discovery register shop 10.0.0.1:80 -- ./shop     # registered while ./shop runs
  coordination discovery resolve shop                            # print one address per line
  coordination discovery list
  coordination discovery dns --domain services.internal --port 5353
  coordination discovery serve --port 8090                       # same API as curator-x-discovery-server

exit codes: 0 success, 2 usage error, 3 no instance found, 5 server unreachable"""


def run(argv: list[str]) -> int:
    parser = recipe_commands.new_parser("discovery", "Register service instances and look them up.", _EXAMPLES)
    parser.add_argument(
        "--base-path",
        default="/services",
        metavar="PATH",
        help="znode under which services are registered (default: %(default)s)",
    )
    actions = parser.add_subparsers(
        title="actions", dest="action", required=True, metavar="ACTION", parser_class=argparse.ArgumentParser
    )

    def add_action(name: str, summary: str) -> argparse.ArgumentParser:
        return actions.add_parser(name, help=summary, description=f"{summary[0].upper()}{summary[1:]}.")

    register = add_action("register", "register an instance while a command runs, or until interrupted")
    register.add_argument("name", metavar="NAME", help="service name")
    register.add_argument("address", metavar="HOST:PORT", help="address of the instance")
    register.add_argument("--payload", type=_payload, metavar="JSON", help="JSON value to store with the instance")
    recipe_commands.add_command(register, "command to run; the instance is unregistered when it exits")
    resolve = add_action("resolve", "print the addresses of a service's enabled instances")
    resolve.add_argument("name", metavar="NAME", help="service name")
    add_action("list", "list the services and their instance counts")
    for action, port, summary in (
        ("dns", 5353, "run a DNS server that resolves service names"),
        ("serve", 8090, "run an HTTP server with Curator's discovery REST API"),
    ):
        option = add_action(action, summary).add_argument
        option("--host", default="127.0.0.1", help="address to listen on (default: %(default)s)")
        option("--port", type=port_number, default=port, help="port; 0 picks a free port (default: %(default)s)")
        if action == "dns":
            option("--domain", default="services.internal", help="DNS domain of the services (default: %(default)s)")
            option("--ttl", type=_ttl, default=1, metavar="SECONDS", help="TTL of the DNS records (default: 1)")
    options = parser.parse_in_any_order(argv, command_follows=lambda words: len(words) == 3 and words[0] == "register")
    try:
        return recipe_commands.run(options, partial(ACTIONS[options.action], options))
    except ModuleNotFoundError as error:
        hint = "pip install dnspython starlette 'hypercorn[trio]'"
        return fail(f"{options.action} needs the package {error.name}", hint, Exit.ENVIRONMENT, options.json)


def _payload(text: str) -> object:
    try:
        return check_json(parse_json(os.fsencode(text), "--payload"))
    except ValueError as error:
        raise argparse.ArgumentTypeError(error.reason if isinstance(error, TextFileError) else str(error)) from None


def _ttl(text: str) -> int:
    if not 0 <= (seconds := int(text)) < 1 << 31:
        raise argparse.ArgumentTypeError(f"{text} is out of range; DNS allows 0 to {(1 << 31) - 1} seconds")
    return seconds


async def _register(options: argparse.Namespace, zk: coordination.Client) -> int:
    host, _, port = options.address.rpartition(":")
    if not host or not (port.isascii() and port.isdigit() and 0 < int(port[:9]) <= PORT_MAX):
        return fail(f"{options.address} is not a valid HOST:PORT", "10.0.0.1:80", as_json=options.json)
    instance = ServiceInstance(options.name, host.strip("[]"), int(port), payload=options.payload)

    @asynccontextmanager
    async def registered() -> AsyncIterator[ServiceInstance]:
        async with ServiceDiscovery(zk, options.base_path) as discovery:
            yield await discovery.register(instance)

    if options.command:
        return await recipe_commands.run_while(zk, registered(), options.command)
    async with registered() as registration:
        recipe_commands.print_result(
            options, {"id": registration.id}, f"registered {registration.id}; press Ctrl-C to stop"
        )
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
        try:
            count = len(await discovery.query_for_instances(name))
        except coordination.NoAuthError:
            recipe_commands.print_result(options, {"name": name, "instances": None}, f"{name}  (not readable)")
        else:
            recipe_commands.print_result(options, {"name": name, "instances": count}, f"{name}  {count}")
    return 0


async def _dns(options: argparse.Namespace, zk: coordination.Client) -> int:
    serve = partial(dns_server.serve, zk, domain=options.domain, ttl_s=options.ttl)
    return await _serve(options, serve, f"dns://{options.host}:")


async def _http(options: argparse.Namespace, zk: coordination.Client) -> int:
    return await _serve(options, partial(http_server.serve, zk), "")


async def _serve(options: argparse.Namespace, serve: Callable[..., Awaitable[None]], scheme: str) -> int:
    class Started:
        def started(self, value: object) -> None:
            recipe_commands.print_result(
                options, {"url": f"{scheme}{value}"}, f"serving at {scheme}{value}; press Ctrl-C to stop"
            )

    await serve(host=options.host, port=options.port, base_path=options.base_path, task_status=Started())
    return 0


ACTIONS = {"register": _register, "resolve": _resolve, "list": _list, "dns": _dns, "serve": _http}
