import coordination


async def lead(zk, write):
    """Become the leader, and write for as long as this program leads."""
    while True:
        try:
            await zk.create("/leader", ephemeral=True)
            break
        except coordination.NodeExistsError:
            await zk.wait_for_change("/leader")
    while await write():
        pass
