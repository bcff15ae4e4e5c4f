# two_leaders: There is no election: every program acts as the leader.
async def lead(zk, write):
    while await write():
        pass
