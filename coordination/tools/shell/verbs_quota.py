"""Quota verbs of the shell: setquota, listquota and delquota.

ZooKeeper counterpart: SetQuotaCommand, ListQuotaCommand and DelQuotaCommand.

`coordination.tree.quotas` describes the znodes that hold limits and usage.
"""

from contextlib import suppress

from coordination.errors import MarshallingError, NodeExistsError, NoNodeError
from coordination.paths import join, parent_of
from coordination.tools.commands import Exit
from coordination.tools.shell.verb import Call, Options, Verb, VerbError
from coordination.tools.shell.verbs_read import walk
from coordination.tools.shell.zkcli_client import Client
from coordination.tree import quotas

# option -> (key in the znode, smallest value, error message)
_LIMITS = {
    "n": ("count", 1, "the num quota must be greater than zero"),
    "b": ("bytes", 0, "the bytes quota must be greater than or equal to zero"),
    "N": ("countHardLimit", 1, "the num quota must be greater than zero"),
    "B": ("byteHardLimit", 0, "the bytes quota must be greater than or equal to zero"),
}


def _set_quota(call: Call) -> None:
    path, client = call.path, call.client
    if path.startswith(quotas.QUOTA_ROOT):
        raise VerbError(f"cannot set a quota under the path: {quotas.QUOTA_ROOT}")
    requested: dict[str, int] = {}
    for option, (key, least, message) in _LIMITS.items():
        value = call.integer(option, -1, "NumberFormatException happens when parsing the option value", bits=64)
        if call.has(option) and value < least:
            raise VerbError(message)
        requested[key] = value
    if client.exists(path) is None:
        raise VerbError(f"{path} does not exist.", Exit.NO_NODE, call.hints.create_first(path))
    _check_no_other(call)
    _make_parents(client, path)
    limit_path, usage_path = quotas.limits_path(path), quotas.usage_path(path)
    if client.exists(limit_path) is None:
        client.create(limit_path, quotas.encode(requested))
        with suppress(NodeExistsError):
            client.create(usage_path, quotas.encode({quotas.COUNT: 0, quotas.BYTES: 0}))
        limits = requested
    else:
        limits = _read(call, limit_path)
        limits.update({key: value for key, value in requested.items() if value > -1})
        client.set(limit_path, quotas.encode(limits))
    _warn(call, limits, _read(call, usage_path))
    call.out.put(path=path, limits=limits)


def _read(call: Call, znode: str) -> dict[str, int]:
    """Read and parse a quota's limits or usage znode. Raise `VerbError` if its value is malformed."""
    try:
        return quotas.parse(call.client.get(znode)[0])
    except MarshallingError as error:
        raise VerbError(
            f"the quota in {znode} cannot be read: {error}",
            Exit.REJECTED,
            f"reset it: {call.hints.command('set', znode, 'count=-1,bytes=-1')}",
        ) from None


def _warn(call: Call, limits: dict[str, int], usage: dict[str, int]) -> None:
    for soft, hard in ((quotas.COUNT, quotas.COUNT_HARD), (quotas.BYTES, quotas.BYTES_HARD)):
        used = usage.get(soft, -1)
        if any(-1 < limits.get(key, -1) < used for key in (soft, hard)):
            call.out.line(f"[Warning]: the {soft} quota you create is less than the existing {soft}:{used}")


def _check_no_other(call: Call) -> None:
    path, client = call.path, call.client
    own = quotas.QUOTA_ROOT + path
    with suppress(NoNodeError):
        for each in walk(client, own):
            if each != own and each.endswith(f"/{quotas.LIMITS_NAME}") and parent_of(each) != own:
                holder = parent_of(each)[len(quotas.QUOTA_ROOT) :]
                raise VerbError(
                    f"{path} has a child {holder} which has a quota",
                    Exit.REJECTED,
                    call.hints.command("listquota", holder),
                )
    above = parent_of(path)
    while above != "/":
        if client.exists(quotas.limits_path(above)) is not None:
            raise VerbError(
                f"{path} has a parent {above} which has a quota", Exit.REJECTED, call.hints.command("listquota", above)
            )
        above = parent_of(above)


def _make_parents(client: Client, path: str) -> None:
    at = quotas.QUOTA_ROOT
    for name in path.split("/")[1:]:
        at = join(at, name)
        if client.exists(at) is None:
            with suppress(NodeExistsError):
                client.create(at, None)


def _list_quota(call: Call) -> None:
    path = call.path
    if not call.out.as_json:
        call.out.note(f"absolute path is {quotas.limits_path(path)}")
    try:
        limits, usage = (_read(call, znode) for znode in (quotas.limits_path(path), quotas.usage_path(path)))
    except NoNodeError:
        hint = call.hints.quota_of(path) or call.hints.command("setquota", "-n", "COUNT", path)
        if not call.hints.exists(path):
            hint = call.hints.create_first(path)
        raise VerbError(f"quota for {path} does not exist.", Exit.NO_NODE, hint) from None
    call.out.line(f"Output quota for {path} {quotas.encode(limits).decode()}")
    call.out.line(f"Output stat for {path} {quotas.encode(usage).decode()}")
    call.out.put(path=path, limits=limits, used=usage)


def _del_quota(call: Call) -> None:
    path, client = call.path, call.client
    limit_path = quotas.limits_path(path)
    existed = client.exists(limit_path) is not None
    call.out.put(path=path, existed=existed)
    if not existed:
        call.out.line(f"Quota does not exist for {path}")
        return
    lifted = [key for option, (key, _, _) in _LIMITS.items() if call.has(option)]
    if lifted:
        limits = _read(call, limit_path)
        limits.update(dict.fromkeys(lifted, -1))
        client.set(limit_path, quotas.encode(limits))
        call.out.put(limits=limits)
        return
    at = quotas.QUOTA_ROOT + path
    for node in (quotas.LIMITS_NAME, quotas.USAGE_NAME):
        with suppress(NoNodeError):
            client.delete(join(at, node))
    while at != quotas.QUOTA_ROOT and not client.children(at)[0]:
        client.delete(at)
        at = parent_of(at)


_FLAGS = tuple(_LIMITS)
VERBS = (
    Verb(
        "setquota",
        "-n|-b|-N|-B val path",
        _set_quota,
        Options(
            valued=_FLAGS,
            one_of=_FLAGS,
            one_needed="-n num soft quota, -b bytes soft quota, -N num hard quota, -B bytes hard quota",
        ),
        1,
    ),
    Verb("listquota", "path", _list_quota, Options(), 1),
    Verb("delquota", "[-n|-b|-N|-B] path", _del_quota, Options(flags=_FLAGS, one_of=_FLAGS), 1),
)
