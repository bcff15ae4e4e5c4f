# `--advertise` got listener names and ports. A plain host still changes the host only, and adds no listener.
brokerdemo up -d -n 2 --base-port auto --load 0 --advertise localhost --topic orders:1:2 --json > up.json
brokerdemo status --json > status.json
python - <<'END'
import json
up, status = json.loads(open("up.json").readlines()[-1]), json.load(open("status.json"))
assert up["bootstrap"] == status["bootstrap"] == ",".join(f"localhost:{one['port']}" for one in up["brokers"])
END
brokerdemo config get broker:1 advertised.listeners --bootstrap "$(python -c '
import json; print(json.load(open("status.json"))["bootstrap"])')" | grep -x 'PLAINTEXT://localhost:[0-9]*'
echo paid | brokerdemo produce orders
test "$(brokerdemo consume orders --exit)" = paid

# An exploration lists its points without trying them, and the program gets the destination as HOST:PORT.
cat > sink.py <<'END'
import http.client, sys
from confluent_kafka import Consumer

host, port = sys.argv[2].split(":")
assert host == "127.0.0.1"
consumer = Consumer({"bootstrap.servers": sys.argv[1], "group.id": "sink", "auto.offset.reset": "earliest"})
consumer.subscribe(["orders"])
while True:
    if (order := consumer.poll(0.1)) and not order.error():
        api = http.client.HTTPConnection(host, int(port))
        api.request("HEAD", "/")
        api.getresponse()
        open(f"stored-{order.value().decode()}", "w").close()
        consumer.commit(order, asynchronous=False)
END
python - <<'END'
import http.server, subprocess, threading
api = http.server.ThreadingHTTPServer(("127.0.0.1", 0), http.server.SimpleHTTPRequestHandler)
threading.Thread(target=api.serve_forever, daemon=True).start()
subprocess.run(
    ["brokerdemo", "explore", "python sink.py {bootstrap} {destination}", "--topic", "orders:1", "--feed", "4", "--list",
     "--destination", f"127.0.0.1:{api.server_port}", "--check", "test $(ls | grep -c stored-) = 4"], check=True)
END
