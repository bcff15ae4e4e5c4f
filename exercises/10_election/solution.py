import coordination


async def lead(zk, write):
    """Become the leader, and write for as long as this program leads. Each new leader has a higher epoch."""
    while True:
        try:
            _path, stat = await zk.create2("/leader", ephemeral=True)
            break
        except coordination.NodeExistsError:
            await zk.wait_for_change("/leader")
    while await write(epoch=stat.czxid):
        pass
