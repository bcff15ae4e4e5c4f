# retry: The reply to the second attempt can be lost as well.
import uuid

import coordination


async def add_one(zk):
    marks = [coordination.Create(name := f"/counted/{uuid.uuid4()}")]
    while not await zk.exists(name):
        value, stat = await zk.get("/visitors")
        try:
            await zk.multi([coordination.Set("/visitors", b"%d" % (int(value) + 1), stat.version), *marks])
            return
        except coordination.MultiError:
            pass
        except coordination.ConnectionLossError:
            marks = []
