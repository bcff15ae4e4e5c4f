# no_quorum: One of three servers cannot form a quorum, however long one waits.
brokerdemo status
