# Only one of these is needed. Together they repair any of the four causes, and leave healthy brokers alone.
brokerdemo heal          # links and disks
brokerdemo resume all    # a broker that hangs
for broker in $(brokerdemo status | awk '$2 == "dead" { print $1 }'); do
    brokerdemo restart "$broker"
done
