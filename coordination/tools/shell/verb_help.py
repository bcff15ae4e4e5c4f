"""The descriptions that `help VERB` prints below a verb's usage line."""

_STAT = "\n -s   Also print the znode's Stat"
_WATCH = "\n -w   Set a one-time watch"
_VERSION = "\n -v   Fail unless the znode has this version"

DESCRIPTIONS = {
    "addWatch": "Set a persistent watch on a znode, or on a whole subtree.",
    "addauth": "Authenticate this session, for example: addauth digest USER:PASSWORD",
    "close": "Close the session without leaving the shell.",
    "config": "Print the ensemble's configuration.\n -c   Print only the version and the client addresses"
    + _STAT
    + _WATCH,
    "connect": "Close the current session and start a new one on the given servers.",
    "create": """\
Create a znode. The ACL is a list of SCHEME:ID:PERMS and defaults to world:anyone:cdrwa.
 -s   Append a sequence number to the name
 -e   Ephemeral: delete the znode when the session ends
 -c   Container: delete the znode after its last child is deleted
 -t   Delete the znode when it has no children and has not been modified for this many milliseconds""",
    "delete": "Delete a znode that has no children." + _VERSION,
    "deleteall": "Delete a znode and all its descendants.\n -b   Number of deletions per transaction (default: 1000)",
    "delquota": "Remove a znode's quota. With an option (see `help setquota`), remove only that limit.",
    "exit": "Leave the shell.",
    "get": "Print a znode's data.",
    "getAcl": "Print a znode's ACL." + _STAT,
    "getAllChildrenNumber": "Print the number of descendants of a znode.",
    "getEphemerals": "List this session's ephemeral znodes whose paths start with the given prefix.",
    "help": "List the commands, or describe one.",
    "history": "List the most recent commands with their numbers.",
    "listquota": "Print a znode's quota and current usage.",
    "ls": "List a znode's children.\n -R   List all descendants" + _STAT + _WATCH,
    "printwatches": "Turn the printing of watch events on or off.",
    "quit": "Leave the shell.",
    "reconfig": """\
Change the membership of the ensemble.
 -add       Add or modify these servers
 -remove    Remove these servers
 -members   Replace the membership with these servers
 -file      Replace the membership with the servers listed in a file
 -v         Fail unless the configuration has this version (hexadecimal)
 -s         Also print the Stat of the configuration znode""",
    "redo": "Repeat the command that has this number in the history.",
    "removewatches": """\
Remove this session's watches on a znode.
 -c   Child watches
 -d   Data watches
 -p   Persistent watches
 -r   Persistent recursive watches
 -a   All watches (default)
 -l   Remove them locally even if the request to the server fails""",
    "set": "Replace a znode's data.",
    "setAcl": "Replace a znode's ACL.\n -R   Also apply to all descendants\n -v   Fail unless the ACL has this version"
    + _STAT,
    "setquota": """\
Set a quota on a subtree. Exceeding a soft limit logs a warning; a hard limit can reject the write.
 -n   Soft limit on the number of znodes
 -b   Soft limit on the number of bytes
 -N   Hard limit on the number of znodes
 -B   Hard limit on the number of bytes""",
    "stat": "Print a znode's Stat." + _WATCH,
    "sync": "Wait until the connected server has caught up with the leader.",
    "version": "Print the version of the shell.",
    "watch": "Print a znode's watch events until interrupted.\n -R   Also watch all descendants\n"
    " -n   Stop after this many events",
    "whoami": "List the identities with which this session is authenticated.",
}
