# reply, reply_other, request, request_other: The connection breaks between the number and the name.
import uuid

import coordination


async def add_one(zk):
    name = f"/counted/{uuid.uuid4()}"
    while not await zk.exists(name):
        try:
            value, stat = await zk.get("/visitors")
            await zk.set("/visitors", b"%d" % (int(value) + 1), stat.version)
            await zk.create(name)
        except coordination.BadVersionError, coordination.ConnectionLossError:
            pass
