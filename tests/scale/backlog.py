#!/usr/bin/env python3
"""Compares long backlogs with NATS JetStream: backlog.py PRIMER NATS-SERVER [MILLIONS,...] [KIND,...]

Each backlog is filled with 86-byte JSON readings while no consumer is connected. The broker is then killed, restarted
with a cold page cache, and drained, and the order of all messages is checked. Primer runs with a 64M memory limit and
otherwise default settings. In a two-node cluster, the second node's data is deleted, and the backlog is drained from
that node after it resyncs. Memory is reported as peak anonymous RSS. Prints one JSON line per backlog. Requires Linux.

The mixed kinds use four users, spread across the nodes, whose messages vary in size, priority, key and expiry. They
check that every message arrives but ignore the order, and their drain rate is limited by this script.
"""
import json, os, random, shutil, socket, subprocess, sys, tempfile, threading, time

from ports import free_port

PRIMER, NATS = sys.argv[1], sys.argv[2]
MILLIONS = [float(one) for one in (sys.argv[3:4] or ["1,5,20"])[0].split(",")]
PORTS, CLUSTER_PORTS, REMOTE_PORT = [free_port(), free_port()], [free_port(), free_port()], free_port()
BATCH, DIGITS, PAYLOAD_BYTES, TOPIC = 2_000, 8, 86, b"van/17/engine"
NUMBER_AT = len('{"seq":1')
PATIENCE_S = 600
USERS, BURST, PADDINGS, DAY_S = 4, 10, (0, 0, 0, 10, 40), 86_400


def reading():
    """Returns a payload with a placeholder for the sequence number."""
    values = [random.randrange(100), *(random.uniform(10, 99) for _ in range(3))]
    text = '{"seq":1%s,"device":"pump-%02d","celsius":%.2f,"bar":%.2f,"volts":%.2f,"ok":1}' % ("0" * DIGITS, *values)
    return text.encode().ljust(PAYLOAD_BYTES)


def digits(first, count):
    return b"".join(b"%0*d" % (DIGITS, number) for number in range(first, first + count))


def numbered(frames, size, payload_at, first):
    """Writes consecutive sequence numbers, starting at `first`, into equally sized frames."""
    numbers = digits(first, len(frames) // size)
    for digit in range(DIGITS):
        frames[payload_at + NUMBER_AT + digit :: size] = numbers[digit::DIGITS]
    return frames


def insist(attempt):
    end = time.monotonic() + PATIENCE_S
    while time.monotonic() < end:
        try:
            return attempt()
        except (OSError, AssertionError, subprocess.CalledProcessError):
            time.sleep(0.01)
    raise TimeoutError


def receive(link, count):
    data = bytearray()
    while len(data) < count:
        more = link.recv(count - len(data))
        if not more:
            raise ConnectionError(bytes(data[-200:]))
        data += more
    return data


def text(value):
    return len(value).to_bytes(2, "big") + value


def packet(first_byte, body):
    length = [len(body)] if len(body) < 128 else [len(body) % 128 + 128, len(body) // 128]
    return bytes([first_byte, *length]) + body


def dial(port):
    link = socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S)
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return link


def mqtt(at, client=b""):
    """Connects with MQTT 3.1.1. Passing a client ID makes the session persistent."""
    link = dial(PORTS[at])
    link.sendall(packet(0x10, text(b"MQTT") + bytes([4, 0 if client else 2, 0, 0]) + text(client)))
    assert receive(link, 4)[3] == 0
    return link


def mqtt5(at, user):
    link = dial(PORTS[at])
    link.sendall(packet(0x10, text(b"MQTT") + bytes([5, 0x82, 0, 0, 0]) + text(b"") + text(user)))
    assert receive(link, receive(link, 2)[1])[1] == 0
    return link


def subscribe(link, topic_filter):
    """Subscribes, and returns any PUBLISH packets that arrived before the SUBACK."""
    link.sendall(packet(0x82, b"\0\1" + text(topic_filter) + b"\1"))
    early = bytearray()
    while (head := receive(link, 2))[0] != 0x90:
        head += receive(link, head[1] // 128)
        early += head + receive(link, head[1] % 128 + 128 * sum(head[2:]))
    assert receive(link, 3)[2] == 1
    return early


def drain_mqtt(link, count, early=None):
    """Acknowledges `count` equally sized messages and checks their order. `early` holds any data already received."""
    data = early or receive(link, 2)
    size, taken = 2 + data[1], 0
    payload_at = size - PAYLOAD_BYTES
    while taken < count:
        if len(data) < size:
            data += link.recv(1 << 20) or sys.exit(f"connection closed after {taken} messages")
        whole = len(data) // size
        frames, data = data[: whole * size], data[whole * size :]
        assert numbered(frames[:], size, payload_at, taken) == frames, f"out of order after {taken} messages"
        acks = bytearray(b"\x40\2\0\0" * whole)
        acks[2::4], acks[3::4] = frames[payload_at - 2 :: size], frames[payload_at - 1 :: size]
        link.sendall(acks)
        taken += whole


def drain_unordered(link, count, data):
    """Acknowledges messages of any size until all `count` sequence numbers have arrived."""
    seen, missing = bytearray(count), count
    while missing > 0:
        at, acks = 0, bytearray()
        while at + 3 <= len(data):
            body = at + 2 + data[at + 1] // 128
            end = body + (data[at + 1] if body == at + 2 else data[at + 1] - 128 + 128 * data[at + 2])
            if end > len(data):
                break
            payload = body + 4 + data[body + 1]
            number = int(data[payload + NUMBER_AT : payload + NUMBER_AT + DIGITS])
            missing, seen[number] = missing - 1 + seen[number], 1
            acks += b"\x40\2" + data[payload - 2 : payload]
            at = end
        link.sendall(acks)
        if missing > 0:
            data = data[at:] + (link.recv(1 << 20) or sys.exit(f"connection closed with {missing} messages missing"))


class Process:
    """A broker process whose peak memory is tracked by a sampling thread."""

    def __init__(self, command):
        self.process, self.peak_kib = subprocess.Popen(command, stderr=subprocess.DEVNULL), 0
        threading.Thread(target=self.sample, daemon=True).start()

    def figure(self, file, name):
        with open(f"/proc/{self.process.pid}/{file}") as lines:
            return next((int(line.split()[1]) for line in lines if line.startswith(name)), 0)

    def sample(self):
        try:
            while self.process.returncode is None:
                self.peak_kib = max(self.peak_kib, self.figure("status", "RssAnon"))
                time.sleep(0.02)
        except OSError:
            pass  # the process has exited

    def kill(self):
        self.process.kill()
        self.process.wait()


class Queue:
    nodes, config = 1, ""

    def __init__(self, folder):
        self.folder = folder
        with open(f"{folder}/primer.toml", "w") as file:
            file.write(self.config)

    def command(self, at):
        words = f"serve --no-http -c {self.folder}/primer.toml -p {PORTS[at]} --data {self.folder}/{at} --memory-limit 64M"
        seeds = ",".join(f"127.0.0.1:{port}" for port in CLUSTER_PORTS[: self.nodes])
        cluster = f" --node {at} --join a-secret-for-the-benchmark@{seeds} --cluster-bind 127.0.0.1:{CLUSTER_PORTS[at]}"
        return [PRIMER, *(words + cluster * (self.nodes > 1)).split()]

    def ask(self, words, at=0):
        command = [PRIMER, *words.split(), "-p", str(PORTS[at]), "--json"]
        return json.loads(subprocess.check_output(command, stderr=subprocess.DEVNULL))

    def greet(self):
        return mqtt(0)

    def publisher(self, user):
        return self.greet()

    def create(self):
        self.ask(f"queue create q --bind {TOPIC.decode()}")

    def frame(self, number):
        return packet(0x32, text(TOPIC) + (number + 1).to_bytes(2, "big") + reading())

    def await_acks(self, link, count):
        assert receive(link, 4 * count)[1::4] == b"\2" * count, "broker rejected a message"

    def fill(self, count):
        batches = [bytearray().join(self.frame(number) for number in range(BATCH)) for _ in range(10)]
        size = len(batches[0]) // BATCH
        with self.publisher(0) as link:
            for first in range(0, count, BATCH):
                link.sendall(numbered(batches[first // BATCH % 10], size, size - PAYLOAD_BYTES, first))
                self.await_acks(link, BATCH)

    def drain(self, count):
        link = mqtt(self.nodes - 1)
        drain_mqtt(link, count, subscribe(link, b"$queue/q"))


class Pair(Queue):
    nodes = 2

    def create(self):
        super().create()
        insist(lambda: self.ask("cluster ready"))


class Session(Queue):
    def create(self):
        with mqtt(0, b"office") as link:
            subscribe(link, TOPIC)

    def drain(self, count):
        drain_mqtt(mqtt(0, b"office"), count)


class SessionPair(Session):
    nodes = 2

    def create(self):
        super().create()
        insist(lambda: self.ask("cluster ready"))

    def drain(self, count):
        drain_mqtt(mqtt(1, b"office"), count)


class DeadLetters(Queue):
    def create(self):
        self.ask(f"queue create q --bind {TOPIC.decode()} --max-messages 1 --overflow dead_letter")

    def drain(self, count):
        link = mqtt(0)
        drain_mqtt(link, count - 1, subscribe(link, b"$queue/$dead/q"))


class BackupAndPurge(Queue):
    def drain(self, count):
        self.ask(f"backup {self.folder}/backup")
        purge = threading.Thread(target=self.ask, args=["queue purge q"])
        link, longest_s = mqtt(0), 0
        purge.start()
        while purge.is_alive():
            link.sendall(packet(0x32, text(b"$queue/other") + b"\0\1"))
            longest_s = max(longest_s, timed(lambda: receive(link, 4)))
        print(f"The longest wait for a PUBACK during the purge was {longest_s * 1e3:.0f} ms.", file=sys.stderr)


class Outbox(Queue):
    config = f"""
        [bridges.office]
        address = "mqtt://127.0.0.1:{REMOTE_PORT}"
        version = "3.1.1"
        retry = ["1s"]
        out = [{{ topic = "van/#" }}]"""

    def create(self):
        time.sleep(1)

    def drain(self, count):
        with socket.create_server(("127.0.0.1", REMOTE_PORT)) as remote:
            link, _ = remote.accept()
            receive(link, receive(link, 2)[1])
            link.sendall(b"\x20\2\0\0")
            drain_mqtt(link, count)


class JetStream(Queue):
    def command(self, at):
        return [NATS, "-a", "127.0.0.1", "-p", str(PORTS[0]), "-js", "-sd", f"{self.folder}/{at}"]

    def greet(self, inbox=b"reply"):
        link = dial(PORTS[0])
        link.sendall(b'CONNECT {"verbose":false}\r\nSUB %s 1\r\nPING\r\n' % inbox)
        self.await_marks(link, b"PONG", 1)
        return link

    def create(self):
        with self.greet() as link:
            stream = json.dumps({"name": "q", "subjects": ["van.>"]}).encode()
            link.sendall(b"PUB $JS.API.STREAM.CREATE.q reply %d\r\n%s\r\n" % (len(stream), stream))
            self.await_marks(link, b'"created"', 1)

    def publisher(self, user):
        link = self.greet(b"reply%d" % user)
        link.sendall(b"PONG")
        return link

    def frame(self, number, user=0, padding=0):
        payload = reading() + b" " * padding
        return b"\r\nPUB %s reply%d %d\r\n%s" % (TOPIC.replace(b"/", b"."), user, len(payload), payload)

    def await_acks(self, link, count):
        link.sendall(b"\r\nPONG")  # terminates the last payload, since frames start with CRLF instead of ending with it
        self.await_marks(link, b'"seq"', count)

    def await_marks(self, link, mark, count):
        rest = b""
        while count > 0:
            data = rest + (link.recv(1 << 20) or sys.exit("NATS closed the connection"))
            count, rest = count - data.count(mark), data[len(data) - len(mark) + 1 :]

    drain = None  # only the cost of storing a backlog is compared


class InTurns:
    """Fills a backlog from several users, who take turns sending short bursts."""

    def fill(self, count):
        frames = [self.frame(number % BATCH, number // BURST % USERS, random.choice(PADDINGS)) for number in range(10 * BATCH)]
        parts = [frame.split(b"0" * DIGITS, 1) for frame in frames]
        links = [self.publisher(user) for user in range(USERS)]
        for first in range(0, count, BATCH):
            for burst in range(first, first + BATCH, BURST):
                numbers = range(burst, burst + BURST)
                data = b"".join((b"%0*d" % (DIGITS, number)).join(parts[number % len(parts)]) for number in numbers)
                links[burst // BURST % USERS].sendall(data)
            for link in links:
                self.await_acks(link, BATCH // USERS)


class Mixed(InTurns, Queue):
    def publisher(self, user):
        return mqtt5(user % self.nodes, b"user%d" % user)

    def frame(self, number, user, padding):
        expiry = random.choice([b"", b"\2" + (30 * DAY_S).to_bytes(4, "big"), b"\2" + (60 * DAY_S).to_bytes(4, "big")])
        priority = b"\x26" + text(b"primer-priority") + text(b"7") if random.randrange(10) == 0 else b""
        properties = expiry + priority + b"\x26" + text(b"primer-key") + text(b"%d" % random.randrange(500))
        head = text(TOPIC) + (number + 1).to_bytes(2, "big") + bytes([len(properties)]) + properties
        return packet(0x32, head + reading() + b" " * padding)

    def drain(self, count):
        link = mqtt(self.nodes - 1)
        drain_unordered(link, count, subscribe(link, b"$queue/q"))


class MixedPair(Mixed, Pair):
    pass


class MixedJetStream(InTurns, JetStream):
    """Uses the same users and sizes as `Mixed`. A stream has no priorities, and one expiry for all messages."""


def files(folder):
    return [os.path.join(parent, name) for parent, _, names in os.walk(folder) for name in names]


def forget_cached_pages(folder):
    os.sync()
    for path in files(folder):
        with open(path, "rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def timed(work):
    began = time.monotonic()
    work()
    return time.monotonic() - began


def measure(kind, count):
    running = [Process(kind.command(at)) for at in range(kind.nodes)]
    ever = running[:]
    try:
        insist(kind.greet).close()
        insist(kind.create)
        filling_s = timed(lambda: kind.fill(count))
        if kind.nodes > 1:
            time.sleep(1)  # only the first node keeps its data, and it writes its replicas within 50 ms
        for process in running:
            process.kill()
        disk_bytes = sum(os.stat(path).st_blocks * 512 for path in files(f"{kind.folder}/0"))
        forget_cached_pages(kind.folder)
        ever.append(Process(kind.command(0)))
        start_s = timed(lambda: insist(kind.greet).close())
        read_bytes = ever[-1].figure("io", "read_bytes")
        if kind.nodes > 1:
            shutil.rmtree(f"{kind.folder}/1")
            ever.append(Process(kind.command(1)))
            insist(lambda: kind.ask("cluster ready"))
        drained_per_second = count / timed(lambda: kind.drain(count)) if kind.drain else None
        return {
            "memory_bytes": max(process.peak_kib for process in ever) * 1024,
            "disk_per_payload_byte": disk_bytes / count / PAYLOAD_BYTES,
            "start_read_bytes": read_bytes,
            "start_seconds": start_s,
            "filled_per_second": count / filling_s,
            "drained_per_second": drained_per_second,
        }
    finally:
        for process in ever:
            process.kill()


UNIFORM = Queue, Outbox, Session, DeadLetters, Pair, SessionPair, BackupAndPurge, JetStream
KINDS = {kind.__name__.lower(): kind for kind in (*UNIFORM, Mixed, MixedPair, MixedJetStream)}
for millions in MILLIONS:
    for name in (sys.argv[4:5] or [",".join(KINDS)])[0].split(","):
        with tempfile.TemporaryDirectory() as folder:
            count = int(millions * 1e6)
            print(json.dumps({"kind": name, "messages": count, **measure(KINDS[name](folder), count)}), flush=True)
