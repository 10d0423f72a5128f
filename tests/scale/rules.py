#!/usr/bin/env python3
"""A rule between devices and a worker, beside mosquitto with Node-RED: rules.py PRIMER NODE NODE-RED/red.js [MESSAGES]

Ten mosquitto_pub send readings of JSON at QoS 1. A script tests one field and passes each reading on to a mosquitto_sub.
Primer syncs to its data directory before it acknowledges, while mosquitto and Node-RED keep everything in memory. The
processor time is that of the servers alone. Prints a line of JSON for each side. Needs Linux, and mosquitto with its clients.
"""
import json, os, socket, subprocess, sys, tempfile, time
from pathlib import Path

PRIMER, NODE, NODE_RED = (os.path.abspath(path) for path in sys.argv[1:4])
MESSAGES = int((sys.argv[4:] or [100_000])[0])
PORT, PUBLISHERS, PATIENCE_S = 24400, 10, 300
READING = '{"celsius":21.5,"humidity":40,"battery":97,"ok":true}\n'
RULE = 'rule("r", "s/+/t", |msg| { if msg.json.celsius > 0 { enqueue("jobs", msg); } ok });'
FLOW = [
    {"id": "tab", "type": "tab"},
    {"id": "broker", "type": "mqtt-broker", "broker": "127.0.0.1", "port": PORT, "autoConnect": True},
    {"id": "in", "z": "tab", "type": "mqtt in", "broker": "broker", "topic": "s/+/t", "qos": "1", "datatype": "json",
     "wires": [["test"]]},
    {"id": "test", "z": "tab", "type": "function", "func": "return msg.payload.celsius > 0 ? msg : null", "outputs": 1,
     "wires": [["out"]]},
    {"id": "out", "z": "tab", "type": "mqtt out", "broker": "broker", "topic": "jobs", "qos": "1"},
]
MOSQUITTO = f"""listener {PORT} 127.0.0.1
allow_anonymous true
set_tcp_nodelay true
max_queued_messages 0
max_inflight_messages 0
"""


def start(*command, **streams):
    streams = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL, **streams}
    return subprocess.Popen([str(word) for word in command], **streams)


def await_port(port):
    for _ in range(300):
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        time.sleep(0.1)
    raise TimeoutError(f"nothing listens on port {port}")


def primer(folder, servers):
    (folder / "rule.rhai").write_text(RULE)
    servers.append(start(PRIMER, "serve", "--no-http", "-p", PORT, "--data", folder / "data", "--rules", folder))
    await_port(PORT)
    return "$queue/jobs"


def mosquitto_and_node_red(folder, servers):
    (folder / "mosquitto.conf").write_text(MOSQUITTO)
    (folder / "flows.json").write_text(json.dumps(FLOW))
    servers.append(start("mosquitto", "-c", folder / "mosquitto.conf"))
    await_port(PORT)
    servers.append(start(NODE, NODE_RED, "-u", folder, "-p", PORT + 1, "-D", "uiHost=127.0.0.1", "--no-telemetry"))
    await_port(PORT + 1)
    return "jobs"


def processor_seconds(servers):
    tasks = (task for server in servers for task in Path(f"/proc/{server.pid}/task").glob("*/schedstat"))
    return sum(int(task.read_text().split()[0]) for task in tasks) / 1e9


def measure(start_servers, folder):
    """Returns the messages a second, and the processor seconds for a million."""
    readings = folder / "readings"
    readings.write_text(READING * (MESSAGES // PUBLISHERS))
    servers, clients = [], []
    try:
        source = start_servers(folder, servers)
        clients.append(start("mosquitto_sub", "-p", PORT, "-q", 1, "-t", source, "-C", MESSAGES, "--nodelay"))
        time.sleep(3)  # for the subscriptions of the worker and of the flow
        used, begun = processor_seconds(servers), time.monotonic()
        for device in range(PUBLISHERS):
            words = ["mosquitto_pub", "-p", PORT, "-q", 1, "-t", f"s/{device}/t", "-l", "--nodelay"]
            clients.append(start(*words, stdin=readings.open()))
        assert clients[0].wait(PATIENCE_S) == 0, "the worker has failed"
        return MESSAGES / (time.monotonic() - begun), (processor_seconds(servers) - used) / MESSAGES * 1e6
    finally:
        for process in clients + servers:
            process.kill()
            process.wait()


for name, start_servers in [("Primer", primer), ("mosquitto with Node-RED", mosquitto_and_node_red)]:
    with tempfile.TemporaryDirectory() as folder:
        rate, seconds = measure(start_servers, Path(folder))
    print(json.dumps({"broker": name, "rate": rate, "cpu_seconds_per_million": seconds}), flush=True)
