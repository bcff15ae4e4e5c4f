# not_killed: The process is only paused. That is exercise 2.
brokerdemo pause leader:demo/0 --for 100ms
