#!/usr/bin/env python3
"""Compares Primer's logs with NATS JetStream, each over its native protocol: logs.py PRIMER NATS-SERVER [SECONDS]

One client, connected to the head node, sends batches of JSON records and waits for all acknowledgements after each
batch. A client connected to a follower then reads all records back. Finally, the head is killed to measure failover.
`sync_interval: always` requires NATS 2.10.
"""
import json, random, socket, subprocess, sys, tempfile, time

PRIMER, NATS, SECONDS = sys.argv[1], sys.argv[2], float((sys.argv[3:] or [3])[0])
PORT, CLUSTER_PORT, MARK = 24100, 24200, b"~"


def payload():
    values = {name: round(random.uniform(10, 99), 2) for name in ("celsius", "bar", "volts", "amperes")}
    return json.dumps({"site": "~hall-2", "device": f"pump-{random.randrange(100)}", **values}).encode()


def insist(attempt):
    for _ in range(600):
        try:
            return attempt()
        except (OSError, KeyError, subprocess.CalledProcessError):
            time.sleep(0.05)
    raise TimeoutError


def connect(at, greeting, answer):
    link = socket.create_connection(("127.0.0.1", PORT + at), timeout=30)
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    link.sendall(greeting)
    await_marks(link, answer, 1)
    return link


def await_marks(link, mark, count):
    rest = b""
    while count > 0:
        data = link.recv(1 << 20)
        if not data or b'"error"' in data:
            raise ConnectionError(data)
        data = rest + data
        count, rest = count - data.count(mark), data[len(data) - len(mark) + 1 :]


class Primer:
    ack = b"\x40\x02"

    def command(at, nodes, folder, syncs):
        seeds = ",".join(f"127.0.0.1:{CLUSTER_PORT + one}" for one in range(nodes))
        cluster = f"--join a-secret-for-the-benchmark@{seeds} --cluster-bind 127.0.0.1:{CLUSTER_PORT + at}"
        return [PRIMER, *f"serve --no-http -p {PORT + at} --node {at} --data {folder} {cluster * (nodes > 1)}".split()]

    def create(nodes, syncs):
        words = f"log create l -p {PORT} --json --copies {nodes} --sync {'batch' if syncs else 'background'}".split()
        chain = json.loads(subprocess.check_output([PRIMER, *words], stderr=subprocess.DEVNULL))["replicas"]
        return {nodes: int(chain[0]["node"]) if nodes > 1 else 0}[len(chain)]

    def connect(at):
        return connect(at, b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0", b"\x20\x02")

    def publish(number, body):
        return bytes([0x32, 10 + len(body)]) + b"\0\x06$log/l\0" + bytes([100 + number]) + body

    subscribe = b"\x82\x12\0\x01\0\x0d$log/l/from/0\0"


class Nats:
    ack = b'"seq"'

    def command(at, nodes, folder, syncs):
        routes = [f"nats://127.0.0.1:{CLUSTER_PORT + one}" for one in range(nodes)]
        config = {"listen": f"127.0.0.1:{PORT + at}", "server_name": str(at), "max_pending": 1 << 30}
        config["jetstream"] = {"store_dir": folder, **({"sync_interval": "always"} if syncs else {})}
        if nodes > 1:
            config["cluster"] = {"name": "c", "listen": f"127.0.0.1:{CLUSTER_PORT + at}", "routes": routes}
        with open(f"{folder}.conf", "w") as file:
            json.dump(config, file, indent=1)
        return [NATS, "-c", f"{folder}.conf"]

    def create(nodes, syncs):
        link, stream = Nats.connect(0), {"name": "l", "subjects": ["l"], "num_replicas": nodes}
        link.settimeout(2)
        link.sendall(Nats.publish(0, json.dumps(stream).encode(), b"$JS.API.STREAM.CREATE.l"))
        info = json.loads(next(line for line in link.makefile() if line.startswith("{")))
        return int(info["cluster"]["leader"]) if nodes > 1 else 0

    def connect(at):
        return connect(at, b'CONNECT {"verbose":false}\r\nSUB reply 1\r\nPING\r\n', b"PONG")

    def publish(number, body, subject=b"l"):
        return b"PUB %s reply %d\r\n%s\r\n" % (subject, len(body), body)

    consumer = b'{"stream_name":"l","config":{"deliver_subject":"out","ack_policy":"none"}}'
    subscribe = b"SUB out 2\r\n" + publish(0, consumer, b"$JS.API.CONSUMER.CREATE.l")


def append(broker, link, size, processes):
    """Returns the number of records appended, and the metrics formatted as table cells."""
    written = lambda: sum(int(open(f"/proc/{one.pid}/io").read().split()[11]) for one in processes)
    batches = [b"".join(broker.publish(number, payload()) for number in range(size)) for _ in range(1000)]
    times, before, end = [], written(), time.monotonic() + SECONDS
    while (began := time.monotonic()) < end:
        link.sendall(batches[len(times) % len(batches)])
        await_marks(link, broker.ack, size)
        times.append(1000 * (time.monotonic() - began))
    times.sort()
    count, latency = len(times) * size, f"{times[len(times) // 2]:.2f} / {times[len(times) * 99 // 100]:.2f}"
    return count, f"{count / SECONDS:,.0f} | {latency} | {(written() - before) / count / len(payload()):.1f}"


def fail_over(broker, follower, head):
    def attempt():
        with broker.connect(follower) as link:
            link.settimeout(0.2)
            link.sendall(broker.publish(0, payload()))
            await_marks(link, broker.ack, 1)

    began = time.monotonic()
    head.kill()
    head.wait()
    insist(attempt)
    return f"{time.monotonic() - began:.1f}"


def measure(broker, nodes, syncs, folder):
    commands = [broker.command(at, nodes, f"{folder}/{at}", syncs) for at in range(nodes)]
    processes = [subprocess.Popen(command, stderr=subprocess.DEVNULL) for command in commands]
    try:
        head = insist(lambda: broker.create(nodes, syncs))
        with broker.connect(head) as link:
            counts, figures = zip(*(append(broker, link, size, processes) for size in (1, 100)))
        with broker.connect((head + 1) % nodes) as link:
            began = time.monotonic()
            link.sendall(broker.subscribe)
            await_marks(link, MARK + b"hall", sum(counts))
            reads = sum(counts) / (time.monotonic() - began)
        pause = fail_over(broker, (head + 1) % nodes, processes[head]) if nodes > 1 else ""
        return f"{' | '.join(figures)} | {reads:,.0f} | {pause}"
    finally:
        for one in processes:
            one.kill()
            one.wait()


columns = "appends/s | p50 / p99 ms | written per byte"
print(f"| | batch of 1: {columns} | of 100: {columns} | reads/s | s after a kill |\n{'|---' * 9}|")
for nodes, syncs in (1, True), (1, False), (3, True), (3, False):
    for broker in (Primer, Nats) if syncs or nodes == 1 else (Nats,):
        with tempfile.TemporaryDirectory() as folder:
            name = f"{broker.__name__} R{nodes}, {'sync' if syncs else 'no sync'}"
            print(f"| {name} | {measure(broker, nodes, syncs, folder)} |", flush=True)
