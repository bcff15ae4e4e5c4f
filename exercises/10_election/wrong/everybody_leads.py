# two_leaders, old_leader: There is no election: every program acts as the leader.
async def lead(zk, write):
    while await write():
        pass
