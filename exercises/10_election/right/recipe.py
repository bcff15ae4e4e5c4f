from coordination.recipes import Election


async def lead(zk, write):
    """Ignore what `write` returns: the recipe cancels the block when the session has expired."""
    async with Election(zk, "/election", b"") as election:
        while True:
            await write(epoch=election.fencing_token)
