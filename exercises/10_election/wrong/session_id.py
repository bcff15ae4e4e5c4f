# low_epoch: The program that connected first is not always the one that is elected first.
import coordination


async def lead(zk, write):
    while True:
        try:
            await zk.create("/leader", ephemeral=True)
            break
        except coordination.NodeExistsError:
            await zk.wait_for_change("/leader")
    while await write(epoch=zk.session_id):
        pass
