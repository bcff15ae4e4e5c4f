"""Command-line tools that work with any ZooKeeper server, and with its logs and snapshots.

    commands                the command table, the shared parser, exit codes and TLS options; `digest`
    shell                   `cli`, which has zkCli's commands and its own client
    recipe_commands         `lock`, `elect`, `queue`, `barrier`, `counter`, `party`
    process_group           runs the child command of `lock` and others, and terminates its process group
    discovery_command       `discovery`
    log_command             `log`; txn_text formats the transactions
    snapshot_command        `snapshot`
    doctor                  `doctor`
    log_scan                read-only scanning of logs and snapshots, for `log`, `snapshot` and `doctor`
    send_four_letter_word   `4lw`

ZooKeeper counterparts: ZooKeeperMain, FourLetterWordMain, TxnLogToolkit, SnapshotFormatter, SnapshotComparer.

This package imports none of its modules, so that `coordination serve` does not load the tools.
"""
