# The leader of the first partition of the topic `demo`. Any other leader will do.
brokerdemo kill leader:demo/0
