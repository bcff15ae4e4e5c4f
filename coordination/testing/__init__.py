"""Real servers for tests and benchmarks, as processes on loopback.

    server            our coordination server
    apache            Apache ZooKeeper, alone or as an ensemble
    raw_client        a blocking client that sends exactly the requests it is given
    ephemeral_owner   a client process that owns an ephemeral znode, to be killed or paused
    process           one child process

The package is public, as trio.testing is. Its functions block, so that they fit pytest's session fixtures and scripts.

    from coordination.testing import apache, server

    with server.serve() as ours:
        ours.connect            # "127.0.0.1:40123"
        ours.kill(); ours.restart()

    reason = apache.why_unavailable()       # None, or why there is no Apache ZooKeeper here
    with apache.ensemble(3) as zoo:
        zoo.connect, zoo.members[0].kill()
"""

from coordination.moved_modules import keep_importable

keep_importable(__name__, {"coordination.testing.ephemeral_owner": "victim"})
