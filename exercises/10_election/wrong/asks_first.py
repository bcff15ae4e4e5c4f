# old_leader: The program can be paused between the check and the write.
import coordination


async def lead(zk, write):
    while True:
        try:
            _path, mine = await zk.create2("/leader", ephemeral=True)
            break
        except coordination.NodeExistsError:
            await zk.wait_for_change("/leader")
    while True:
        leader = await zk.exists("/leader")
        if leader is None or leader.czxid != mine.czxid:
            return
        await write()
