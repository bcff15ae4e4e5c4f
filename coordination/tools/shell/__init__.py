"""The `coordination cli` shell, which has the same commands ("verbs"), options and output as zkCli.sh.

terminal         the command line, prompt, history file and completion
shell            the session, the history and the table of verbs
verbs_read       ls, get, stat, getAcl, sync, addWatch ...
verbs_write      create, set, delete, setAcl, reconfig ...
verbs_quota      setquota, listquota, delquota
verb             option parsing, output and errors, shared by all verbs
verb_help        the descriptions that `help VERB` prints
hints            the next command to try after an error
zkcli_texts      zkCli's output formats
zkcli_client     a blocking method for every ZooKeeper operation
zkcli_session    that client's connection, thread and watches

The shell does not use `coordination.connect`. Scripts and health checks start it, and importing trio and kazoo would
take longer than everything else together. kazoo also lacks features of zkCli: TTL znodes, getEphemerals, whoAmI, and
watches that are restored after a reconnect. Both clients share the protocol (`wire/`), the paths and the errors.
"""
