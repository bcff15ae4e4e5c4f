brokerdemo up -n 1 -d --base-port auto --session-timeout 8s --load 0 --yes
connect=$(brokerdemo status --json | python -c 'import json, sys; print(json.load(sys.stdin)["coordination"]["connect"])')

# A job that is told to end takes its workers with it: `cat` returns when the last of them has closed the pipe.
mkfifo output
coordination lock -c "$connect" /job -- sh -c '(echo started; exec sleep 600) > output & wait' &
job=$!
{ read -r line; kill $job; cat; } < output
code=0; wait $job || code=$?
test $code = 143
brokerdemo down
