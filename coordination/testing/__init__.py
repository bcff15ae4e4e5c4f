"""Real servers for tests and benchmarks, run as child processes on the loopback interface.

    server            this project's coordination server
    apache            Apache ZooKeeper, standalone or as an ensemble
    raw_client        a blocking client that sends exactly the requests it is given
    ephemeral_owner   a client process that owns an ephemeral znode, for tests to kill or pause
    process           the child process class that the others build on

Like trio.testing, this package is public. Its functions are blocking, so they work in pytest session fixtures and in
scripts.

    from pathlib import Path
    from tempfile import TemporaryDirectory

    from coordination.testing import apache, server

    with TemporaryDirectory() as data_dir, server.serve(Path(data_dir)) as ours:
        ours.connect            # "127.0.0.1:40123"
        ours.kill(); ours.restart()

    reason = apache.why_unavailable()       # None if Apache ZooKeeper can run on this machine
    with apache.ensemble(3) as zoo:
        zoo.connect, zoo.members[0].kill()

Give a server a data directory if you restart it. Without one it restarts empty, at zxid 0. Like ZooKeeper, it then
refuses every client that has seen a later zxid, so a client that was connected keeps trying to reconnect for ever.
"""
