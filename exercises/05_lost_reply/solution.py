import uuid

import coordination


async def add_one(zk):
    """Count one visitor, and create a uniquely named znode that shows whether the count took effect."""
    name = f"/counted/{uuid.uuid4()}"
    while not await zk.exists(name):
        value, stat = await zk.get("/visitors")
        count = coordination.Set("/visitors", b"%d" % (int(value) + 1), stat.version)
        try:
            await zk.multi([count, coordination.Create(name)])
        except coordination.MultiError, coordination.ConnectionLossError:
            pass  # the other door was faster, or the outcome is unknown: check for the znode
