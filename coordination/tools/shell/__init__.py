"""The shell `coordination cli`, with the verbs, options and texts of zkCli.sh.

terminal         the command line, prompt, history file and completion
shell            one session, its history, and the table of verbs
verbs_read       ls, get, stat, getAcl, sync, addWatch ...
verbs_write      create, set, delete, setAcl, reconfig ...
verbs_quota      setquota, listquota, delquota
verb             what all verbs have in common: options, output, errors
verb_help        the descriptions that `help VERB` prints
zkcli_texts      zkCli's output
zkcli_client     every operation of ZooKeeper's protocol as a blocking method
zkcli_session    the connection of these, with its thread and its watches

Why the shell does not use `coordination.connect`: scripts and health checks start it, and importing trio and kazoo
would take longer than everything else together. kazoo also lacks what zkCli has: TTL znodes, getEphemerals, whoAmI, and
watches that are set again after a reconnect. Both clients share the protocol (`wire/`), the paths and the errors.
"""
