# The text of a timeline, the clients and `restart` have changed. Exit codes, JSON fields and stdout are as they were.
brokerdemo up -d -n 3 --base-port auto --session-timeout 8s --topic orders:1:3
code=0
brokerdemo timeline || code=$?
test $code = 3
brokerdemo config set cluster transactional.id.expiration.ms=2000 reassign.delay.ms=600000
seq 250 > input.txt
brokerdemo produce orders < input.txt
brokerdemo consume orders --exit | cmp - input.txt
seq 3 | brokerdemo produce created-on-demand
test "$(brokerdemo consume created-on-demand --exit | xargs)" = "1 2 3"

brokerdemo kill leader:orders/0
brokerdemo kill leader:orders/0
brokerdemo timeline f2 --json > report.json
brokerdemo restart dead
brokerdemo consume orders --exit | cmp - input.txt
brokerdemo events --json > events.ndjson
python - <<'END'
import json

report = json.load(open("report.json"))
assert (report["recovered"], report["moments"]["writable_ms"]) == (True, None)
outage = next(outage for outage in report["moments"]["outages"] if outage["cause"] == "too_few_in_sync")
assert len(outage["waits_for"]) == 2
assert outage.keys() >= {"why", "until", "in_ms"}
sample = next(event for event in map(json.loads, open("events.ndjson")) if event["event"] == "brokers_sampled")
assert [logs["partitions"]["orders/0"][:2] for logs in sample["logs"]] == [[0, 250]] * 3
END
