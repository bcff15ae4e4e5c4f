"""The async client: a trio API on top of kazoo's connection thread.

    client             `Client` and `connect`
    exactly_once       writes that are applied exactly once, even if the reply is lost
    kazoo_session      one session; passes calls and events between trio and kazoo's thread
    kazoo_handler      sockets, timeouts, pings and watch events in kazoo's thread
    kazoo_sockets      buffered sockets for kazoo's thread
    connection_state   CONNECTED, SUSPENDED and LOST, and change streams with any number of readers
    watches            watches on a znode or subtree, as async iterators
    operations         multi operations, Stat, and their conversion to kazoo requests
    close_session      closes the session of another process

The public names are exported by `coordination`. Importing this package imports neither trio nor kazoo and starts no
thread, so it is safe to fork afterwards.
"""
