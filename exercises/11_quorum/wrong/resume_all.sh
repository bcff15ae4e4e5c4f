# third: This works, but it uses server 3, which the task rules out.
brokerdemo resume coordination:2
brokerdemo resume coordination:3
