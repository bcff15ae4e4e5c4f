# Racks, the cut of one client and `--set` are new. A restart takes no fault id.
brokerdemo up -d -n 3 --base-port auto --session-timeout 8s --load 0 --racks b,a --set log.retention=1h
test "$(brokerdemo config get cluster log.retention.ms)" = 3600000
brokerdemo cut client:shop --json > cut.json
brokerdemo heal f1 f2 f3
brokerdemo restart 2
brokerdemo kill rack:a --json > kill.json
brokerdemo timeline f4 --verbose
brokerdemo reset --yes
python - <<'END'
import json

faults = [fault for name in ("cut.json", "kill.json") for fault in json.load(open(name))["faults"]]
assert [(fault["fault"], fault["target"]) for fault in faults] == [("f1", 1), ("f2", 2), ("f3", 3), ("f4", 2)]
END
