import coordination


async def add_one(zk):
    """Count one visitor."""
    while True:
        try:
            value, stat = await zk.get("/visitors")
            await zk.set("/visitors", b"%d" % (int(value) + 1), stat.version)
            return
        except coordination.BadVersionError:
            pass  # the other door was faster: read again
        except coordination.ConnectionLossError:
            pass  # try again
