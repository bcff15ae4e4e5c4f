# Import a file in which some lines have no key.
brokerdemo up -n 1 -d --base-port auto --session-timeout 8s --load 0 --topic orders:1:1
printf 'a:1\n\nno key\nb:2\n' | brokerdemo produce orders -K:
test "$(brokerdemo consume orders --exit -f '%k=%s;')" = "a=1;=;=no key;b=2;"

# Start a service under a lock. It answers after the lock has been released.
connect=$(brokerdemo status --json | python -c 'import json, sys; print(json.load(sys.stdin)["coordination"]["connect"])')
mkfifo request reply
coordination lock -c "$connect" /deploy -- sh -c '(read -r line < request; echo "$line" > reply) > /dev/null 2>&1 &'
python -c 'import signal; signal.alarm(30); print("alive", file=open("request", "w"), flush=True); assert open("reply").read() == "alive\n"'
brokerdemo down

# A script may ask for many brokers. This one has no time for them (5), but the command line is accepted (not 2).
code=0; brokerdemo up -n 51 -d --base-port auto --wait 1ms || code=$?
test $code = 5
