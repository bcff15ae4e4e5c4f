# A client's cut is one fault, a restart has a report, and `--set` takes a container's variables.
brokerdemo up -d -n 3 --base-port auto --session-timeout 8s --load 0 --topic orders --set KAFKA_LOG_RETENTION_HOURS=1
test "$(brokerdemo config get cluster log.retention.ms)" = 3600000
brokerdemo restart 2 --down-for 100ms --new-port --json > restart.json
brokerdemo timeline
brokerdemo cut client:shop
brokerdemo heal f1 --json > heal.json
brokerdemo cut client:shop
brokerdemo heal f5
brokerdemo heal f4 f6
brokerdemo status --check
python - <<'END'
import json

assert [broker["broker"] for broker in json.load(open("restart.json"))["restarted"]] == [2]
assert json.load(open("heal.json"))["healed"] == ["f1", "f2", "f3"]
END
