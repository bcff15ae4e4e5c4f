# Reports come from one model of the cluster. Their fields, and the three moments, are as they were.
brokerdemo up -d -n 3 --base-port auto --load 0 --session-timeout 8s --topic orders:1:3
brokerdemo kill leader:orders/0 > kill.txt
brokerdemo restart dead
python - <<'END'
import json, subprocess, time

deadline = time.monotonic() + 30
while True:
    report = json.loads(subprocess.check_output(["brokerdemo", "timeline", "f1", "--json"]))
    if report["moments"]["replicated_ms"] is not None or time.monotonic() > deadline:
        break
stages, moments = report["stages_ms"], report["moments"]
assert (report["recovered"], report["detected_by"], moments["outages"]) == (True, "certificate", [])
assert stages["detected"] <= stages["reassigned"] <= stages["serving"] <= moments["replicated_ms"]
assert 0 < moments["writable_ms"] <= moments["replicated_ms"]
END
brokerdemo status --check
