# no_quorum: Server 1 was healthy, and after its restart it is still alone.
brokerdemo restart coordination:1
