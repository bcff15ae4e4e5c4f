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

It differs from zkCli.sh on purpose in these details:

* An error is followed by a hint on stderr, and has an exit code of its own. zkCli.sh returns 1 for most errors, and 0
  for some, such as a failed `deleteall`.
* Surplus arguments and invalid parts of an ACL are errors. zkCli.sh runs the command without them.
* `addWatch` without `-m` is always recursive. zkCli.sh reuses the mode of the previous `addWatch`.
* `setAcl -R` prints an error for each znode whose ACL it may not change, and then exits with 4.
* `history` masks credentials, and works without a connection.
* On a terminal, control characters in a value are escaped. A pipe receives them unchanged.
"""
