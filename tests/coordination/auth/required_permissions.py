"""The table of the permissions that the tests expect each operation to require."""

from typing import NamedTuple

from coordination.wire import opcodes
from coordination.wire.opcodes import PERM_ADMIN, PERM_CREATE, PERM_DELETE, PERM_READ, PERM_WRITE

# The znode whose ACL the server checks for an operation.
NODE, PARENT, PART, EACH_PART, EACH_EVENT, CONFIG, NONE, REJECTED = (
    "the znode",
    "the parent",
    "the znode, inside a multi only",
    "the znode of each part",
    "the znode of each event",
    "/zookeeper/config",
    "none",
    "clients may not send this operation",
)


class Required(NamedTuple):
    whose: str
    perms: int = 0
    """Any one of these permissions is enough."""


REQUIRED: dict[int, Required] = {
    opcodes.CREATE: Required(PARENT, PERM_CREATE),
    opcodes.CREATE2: Required(PARENT, PERM_CREATE),
    opcodes.CREATE_CONTAINER: Required(PARENT, PERM_CREATE),
    opcodes.CREATE_TTL: Required(PARENT, PERM_CREATE),
    opcodes.DELETE: Required(PARENT, PERM_DELETE),
    opcodes.EXISTS: Required(NODE, PERM_READ),  # a missing znode has no ACL, so any client may check for it
    opcodes.GET_DATA: Required(NODE, PERM_READ),
    opcodes.SET_DATA: Required(NODE, PERM_WRITE),
    opcodes.GET_ACL: Required(NODE, PERM_READ | PERM_ADMIN),
    opcodes.SET_ACL: Required(NODE, PERM_ADMIN),
    opcodes.GET_CHILDREN: Required(NODE, PERM_READ),
    opcodes.GET_CHILDREN2: Required(NODE, PERM_READ),
    opcodes.GET_ALL_CHILDREN_NUMBER: Required(NODE, PERM_READ),
    opcodes.CHECK: Required(PART, PERM_READ),
    opcodes.MULTI: Required(EACH_PART),
    opcodes.MULTI_READ: Required(EACH_PART),
    opcodes.RECONFIG: Required(CONFIG, PERM_WRITE),
    # Every client may set a watch, but it gets only events about znodes that it may read
    # (CVE-2024-23944, CVE-2026-59739).
    opcodes.ADD_WATCH: Required(EACH_EVENT, PERM_READ),
    opcodes.SET_WATCHES: Required(EACH_EVENT, PERM_READ),
    opcodes.SET_WATCHES2: Required(EACH_EVENT, PERM_READ),
    opcodes.CHECK_WATCHES: Required(NONE),
    opcodes.REMOVE_WATCHES: Required(NONE),
    opcodes.GET_EPHEMERALS: Required(NONE),  # returns only the client's own ephemerals
    opcodes.SYNC: Required(NONE),
    opcodes.PING: Required(NONE),
    opcodes.AUTH: Required(NONE),
    opcodes.SASL: Required(NONE),
    opcodes.WHO_AM_I: Required(NONE),
    opcodes.CLOSE_SESSION: Required(NONE),
    opcodes.NOTIFICATION: Required(REJECTED),
    opcodes.CREATE_SESSION: Required(REJECTED),
    opcodes.DELETE_CONTAINER: Required(REJECTED),
    opcodes.ERROR: Required(REJECTED),
}
