# A failover check for CI.
brokerdemo up -n 3 -d --base-port auto --session-timeout 8s
brokerdemo status --check
brokerdemo config set cluster reassign.delay.ms=600000
brokerdemo kill controller --json > kill.json
dead=$(python -c 'import json; fault = json.load(open("kill.json")); assert fault["stages_ms"]["serving"] > 0; print(fault["target"])')
code=0; brokerdemo status --check || code=$?
test $code = 6
brokerdemo restart "$dead"
code=0; brokerdemo kill 9 || code=$?
test $code = 3
brokerdemo events --json | grep -q controller_elected
brokerdemo down
