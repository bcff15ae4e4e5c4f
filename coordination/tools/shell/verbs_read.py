"""The shell's read and watch verbs: ls, get, stat, getAcl, getEphemerals, sync, config, whoami, addWatch and others.

ZooKeeper counterparts: LsCommand, GetCommand, StatCommand and others in org.apache.zookeeper.cli.

`ls -R` prints parents before their children, and siblings in sorted order (source: ZKUtil.visitSubTreeDFS). It skips
znodes that are deleted during the traversal.
"""

import base64
from collections.abc import Iterator

from coordination.errors import NoNodeError
from coordination.paths import join
from coordination.tools.shell import zkcli_texts
from coordination.tools.shell.verb import Call, Options, Verb, VerbError, as_given
from coordination.tools.shell.zkcli_client import Client
from coordination.tools.shell.zkcli_session import PendingRequest
from coordination.wire import opcodes

_WATCH_KINDS = (
    ("c", opcodes.WATCHES_CHILDREN),
    ("d", opcodes.WATCHES_DATA),
    ("p", opcodes.WATCHES_PERSISTENT),
    ("r", opcodes.WATCHES_PERSISTENT_RECURSIVE),
    ("a", opcodes.WATCHES_ANY),
)
READS_IN_FLIGHT_MAX = 200
_MODES = {"PERSISTENT": False, "PERSISTENT_RECURSIVE": True}


def walk(client: Client, top: str, watch: bool = False) -> Iterator[str]:
    """Yield the paths of `top` and all its descendants. Raise NoNodeError if `top` does not exist."""
    client.get(top, watch)
    yield top
    stack = [top]
    pending: dict[str, PendingRequest] = {}
    while stack:
        if stack[-1] not in pending:
            # Pipeline the requests, because one round trip per znode would be slow for a large tree.
            for path in stack[-READS_IN_FLIGHT_MAX:]:
                if path not in pending:
                    pending[path] = client.submit_children(path, watch)
        path = stack.pop()
        try:
            names = client.names_of(pending.pop(path))
        except NoNodeError:
            continue
        under = [join(path, name) for name in sorted(names)]
        yield from under
        stack.extend(reversed(under))


def _ls(call: Call) -> None:
    watch = call.has("w")
    call.out.put(path=call.path)
    if call.has("R"):
        subtree = []
        for path in walk(call.client, call.path, watch):
            call.out.line(path)
            if call.out.as_json:
                subtree.append(path)
        call.out.put(paths=subtree)
        return
    names, stat = call.client.children(call.path, watch)
    names.sort()
    call.out.line(f"[{', '.join(names)}]")
    call.out.put(children=names)
    call.show_stat(stat)


def _get(call: Call) -> None:
    value, stat = call.client.get(call.path, call.has("w"))
    call.out.put(path=call.path, **zkcli_texts.data_json(value))
    shown = b"null" if value is None else value
    if call.has("x"):
        call.out.line(zkcli_texts.hex_dump(shown))
    elif call.has("b"):
        call.out.line(base64.b64encode(shown).decode())
    else:
        call.out.line(shown.decode(errors="replace"))
    call.show_stat(stat)


def _stat(call: Call) -> None:
    stat = call.client.exists(call.path, call.has("w"))
    if stat is None:
        raise NoNodeError(call.path)
    call.out.line(zkcli_texts.stat_lines(stat))
    call.out.put(path=call.path, stat=zkcli_texts.stat_json(stat))


def _get_acl(call: Call) -> None:
    acl, stat = call.client.get_acl(call.path)
    call.out.line(zkcli_texts.acl_lines(acl))
    call.out.put(path=call.path, acl=zkcli_texts.acl_json(acl))
    call.show_stat(stat)


def _get_ephemerals(call: Call) -> None:
    ephemerals = call.client.ephemerals(call.argument(0) or "/")
    call.out.line(f"[{', '.join(ephemerals)}]")
    call.out.put(ephemerals=ephemerals)


def _get_all_children_number(call: Call) -> None:
    number = call.client.all_children_number(call.path)
    call.out.line(str(number))
    call.out.put(path=call.path, children=number)


def _sync(call: Call) -> None:
    call.client.sync(call.path)
    call.out.line("Sync is OK")
    call.out.put(path=call.path, synced=True)


def _who_am_i(call: Call) -> None:
    identities = call.client.who_am_i()
    call.out.line("Auth scheme: User")
    for scheme, user in identities:
        call.out.line(f"{scheme}: {user}")
    call.out.put(identities=[{"scheme": scheme, "user": user} for scheme, user in identities])


def _config(call: Call) -> None:
    value, stat = call.client.get_config(call.has("w"))
    text = "null" if value is None else value.decode(errors="replace")
    call.out.line(client_config(text) if call.has("c") else text)
    call.out.put(config=text, client=client_config(text))
    call.show_stat(stat)


def client_config(text: str) -> str:
    """Format an ensemble's configuration as `version host:port,...` (source: ConfigUtils.getClientConfigStr)."""
    version, addresses = "", []
    for line in text.splitlines():
        key, _, value = line.partition("=")
        if key.strip() == "version":
            version = value.strip()
        elif key.strip().startswith("server."):
            address = value.rpartition(";")[2].strip() if ";" in value else ""
            # The entry of a member without a client address is empty.
            addresses.append(f"0.0.0.0:{address}" if address and ":" not in address else address)
    return f"{version} {','.join(addresses)}"


def _add_watch(call: Call) -> None:
    mode = call.words.options.get("m", "PERSISTENT_RECURSIVE").upper()
    if mode not in _MODES:
        raise call.usage_error()
    call.client.add_watch(call.path, _MODES[mode])
    call.out.put(path=call.path, mode=mode)


def _remove_watches(call: Call) -> None:
    kind = next((kind for letter, kind in _WATCH_KINDS if call.has(letter)), opcodes.WATCHES_ANY)
    call.client.remove_watches(call.path, kind, local=call.has("l"))
    call.out.put(path=call.path, removed=True)


def _add_auth(call: Call) -> None:
    credential = call.argument(1)
    call.client.add_auth(call.path, as_given(credential or ""))
    call.out.put(scheme=call.path, added=True)


def _watch(call: Call) -> None:
    """Run the `watch` verb, which prints a znode's events until Ctrl-C. zkCli has no such verb."""
    count = call.integer("n", 0, "-n argument must be an int value")
    if count < 0:
        raise VerbError("-n argument must be an int value")
    call.client.add_watch(call.path, recursive=call.has("R"))
    call.out.note(f"watching {call.path}{' recursively' if call.has('R') else ''}; press Ctrl-C to stop")
    call.stay(count)


_SHOW = (" -b   Output data in base64 format", " -s   Print znode stats additionally")
VERBS = (
    Verb("ls", "[-s] [-w] [-R] path", _ls, Options(("?", "s", "w", "R")), 1, watch_as_word="ls [-w] path"),
    Verb(
        "get",
        "[-s] [-w] [-b] [-x] path",
        _get,
        Options(("s", "w", "b", "x")),
        1,
        (*_SHOW, " -w   Watch for changes on the znode", " -x   Output data in hexdump format"),
        watch_as_word="get [-s] [-w] path",
    ),
    Verb("stat", "[-w] path", _stat, Options(("w",)), 1, watch_as_word="stat [-w] path"),
    Verb("getAcl", "[-s] path", _get_acl, Options(("s",)), 1),
    Verb("getEphemerals", "path", _get_ephemerals, optional_arguments=1),
    Verb("getAllChildrenNumber", "path", _get_all_children_number, Options(), 1),
    Verb("sync", "path", _sync, Options(), 1),
    Verb("whoami", "", _who_am_i),
    Verb("config", "[-c] [-w] [-s]", _config, Options(("s", "w", "c"))),
    Verb(
        "addWatch",
        "[-m mode] path # optional mode is one of [PERSISTENT, PERSISTENT_RECURSIVE] - default is PERSISTENT_RECURSIVE",
        _add_watch,
        Options(valued=("m",)),
        1,
    ),
    Verb("removewatches", "path [-c|-d|-a] [-l]", _remove_watches, Options(("c", "d", "p", "r", "a", "l")), 1),
    Verb("addauth", "scheme auth", _add_auth, Options(), 1, optional_arguments=1),
    Verb("watch", "[-R] [-n count] path # print events until interrupted", _watch, Options(("R",), ("n",)), 1),
)
