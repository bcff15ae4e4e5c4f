# low_epoch: A candidate that has waited for long holds a lower number than the leaders before it.
import coordination


async def lead(zk, write):
    _path, candidate = await zk.create2("/candidate-", sequence=True)
    while True:
        try:
            await zk.create("/leader", ephemeral=True)
            break
        except coordination.NodeExistsError:
            await zk.wait_for_change("/leader")
    while await write(epoch=candidate.czxid):
        pass
