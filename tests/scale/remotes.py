#!/usr/bin/env python3
"""Measures how fast a bridge drains its backlog to real remotes, compared with a baseline from the same run.

    python3 tests/scale/remotes.py target/dist/primer [MESSAGES] [mqtt | postgres]

mqtt      to mosquitto with its default window, compared with mosquitto's own bridge; also to another Primer broker
postgres  to PostgreSQL, compared with loading the same rows into an identical table using psql's `COPY`

Requires Linux with `ss`, mosquitto and PostgreSQL.
"""

import contextlib
import glob
import os
import random
import re
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time

from ports import free_port

PRIMER = os.path.abspath(sys.argv[1])
COUNT = int(sys.argv[2]) if len(sys.argv) > 2 else 300_000
PARTS = sys.argv[3:] or ["mqtt", "postgres"]
MOSQUITTO = shutil.which("mosquitto", path=os.environ["PATH"] + ":/usr/sbin")
PATIENCE_S = 120
WINDOW = 1000
TOPICS = 20


def retry(attempt):
    """Calls `attempt` until it returns a truthy value, and returns that value."""
    until = time.monotonic() + PATIENCE_S
    while time.monotonic() < until:
        with contextlib.suppress(OSError, subprocess.CalledProcessError):
            if result := attempt():
                return result
        time.sleep(0.005)
    raise TimeoutError(attempt)


@contextlib.contextmanager
def running(*words, **options):
    process = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **options)
    try:
        yield process
    finally:
        process.send_signal(signal.SIGINT)
        process.wait(PATIENCE_S)


def cpu_seconds(process):
    with open(f"/proc/{process.pid}/stat") as stat:
        return sum(map(int, stat.read().split()[13:15])) / os.sysconf("SC_CLK_TCK")


def packet(first, *parts):
    body = b"".join(parts)
    return bytes([first, len(body)]) + body


def text(value):
    return struct.pack(">H", len(value)) + value


def connect(port):
    """Returns an MQTT 3.1.1 connection and a reader for it."""
    link = retry(lambda: socket.create_connection(("127.0.0.1", port), PATIENCE_S))
    link.sendall(packet(0x10, text(b"MQTT"), b"\x04\x02\0\0", text(b"")))
    reader = link.makefile("rb")
    reader.read(4)
    return link, reader


def fill(port):
    """Publishes 69-byte readings on 27-byte topics, with a marker message on `site/edge` before and after."""
    link, reader = connect(port)
    values = random.Random(1)
    messages = [(b"site/edge", b"first")]
    for number in range(COUNT):
        reading = (1_795_896_900_000 + number * 50, values.uniform(20, 25), values.uniform(40, 45))
        payload = b'{"time":%d,"temperature":%.2f,"humidity":%.1f,"okay":true}' % reading
        messages.append((b"site/hall-1/sensor-%02d/state" % (number % TOPICS), payload))
    messages.append((b"site/edge", b"last"))
    for begin in range(0, len(messages), WINDOW):
        some = list(enumerate(messages[begin : begin + WINDOW], 1))
        link.sendall(b"".join(packet(0x32, text(topic), struct.pack(">H", pid), data) for pid, (topic, data) in some))
        reader.read(4 * len(some))


def write(folder, name, content):
    with open(os.path.join(folder, name), "w") as file:
        file.write(content)
    return file.name


def primer(folder, port, address=None, keys=""):
    bridge = f'[bridges.up]\naddress = "{address}"\nretry = ["1s"]\nout = [{{ topic = "site/#" }}]\n{keys}'
    config = write(folder, f"{port}.toml", bridge if address else "")
    return running(PRIMER, "serve", "-c", config, "--port", str(port), "--data", f"{folder}/{port}", "--no-http")


def mosquitto(folder, port, far=None):
    bridge = f"max_queued_messages 0\nconnection up\naddress 127.0.0.1:{far}\nrestart_timeout 1\ntopic site/# out 1\n"
    lines = f"listener {port} 127.0.0.1\nallow_anonymous true\n" + (bridge if far else "")
    return running(MOSQUITTO, "-c", write(folder, f"{port}.conf", lines))


def drain(folder, name, start_edge, start_far):
    port, far = free_port(), free_port()
    with start_edge(port, far) as edge:
        with start_far(folder, far):
            time.sleep(3)  # mosquitto only queues messages after its bridge has connected once
        fill(port)
        time.sleep(2)
        edge.send_signal(signal.SIGSTOP)  # pause the edge until our subscriber is ready
        with start_far(folder, far) as remote:
            link, reader = connect(far)
            link.sendall(packet(0x82, b"\0\1", text(b"site/edge"), b"\0"))
            reader.read(5)
            edge.send_signal(signal.SIGCONT)
            marks = []
            for _ in range(2):
                reader.read(reader.read(2)[1])
                marks.append((time.monotonic(), cpu_seconds(edge), cpu_seconds(remote)))
            sockets = subprocess.check_output(["ss", "-tin", f"dport = :{far}"], text=True)
    seconds, cpu, remote_cpu = (last - first for first, last in zip(*marks))
    size = max(map(int, re.findall(r"bytes_acked:(\d+)", sockets))) / COUNT
    figures = f"{COUNT / seconds:9,.0f} a second {cpu / COUNT * 1e6:6.1f} CPU s a million {size:6.1f} bytes each"
    print(f"{name:32} {figures}; the remote takes {remote_cpu / seconds:.0%} of a core", flush=True)


def compare_mqtt(folder):
    def with_keys(keys):
        return lambda port, far: primer(folder, port, f"mqtt://127.0.0.1:{far}", keys)

    drain(folder, "mosquitto to mosquitto", lambda port, far: mosquitto(folder, port, far), mosquitto)
    drain(folder, "Primer to mosquitto", with_keys(""), mosquitto)
    drain(folder, "Primer to mosquitto, MQTT 3.1.1", with_keys('version = "3.1.1"'), mosquitto)
    drain(folder, "Primer to Primer", with_keys(""), primer)


def compare_postgres(folder):
    programs = max(glob.glob("/usr/lib/postgresql/*/bin"))
    user = {"user": "nobody", "cwd": "/"} if os.getuid() == 0 else {}
    os.chmod(folder, 0o777)
    data = f"{folder}/postgres"
    subprocess.check_output([f"{programs}/initdb", "-D", data, "-U", "primer", "-A", "trust", "-E", "UTF8"], **user)
    port, far = free_port(), free_port()
    address = f"postgres://primer@127.0.0.1:{far}/postgres"

    def psql(sql):
        return subprocess.check_output(["psql", "-XAtq", "-c", sql, address], text=True, stderr=subprocess.DEVNULL)

    def bridge(command):
        subprocess.check_output([PRIMER, "bridge", command, "up", "--port", str(port)])

    with running(f"{programs}/postgres", "-D", data, "-p", str(far), "-k", "", **user), primer(folder, port, address):
        retry(lambda: psql("SELECT count(*) FROM messages"))
        psql("CREATE TABLE copied (LIKE messages INCLUDING ALL)")
        # Each row records its transaction's start time, so the drain can be timed without queries that slow it down.
        for table in ("messages", "copied"):
            psql(f"ALTER TABLE {table} ADD at timestamptz DEFAULT now()")
        bridge("pause")
        fill(port)
        time.sleep(2)
        bridge("resume")
        time.sleep(COUNT / 50_000)
        retry(lambda: int(psql("SELECT count(*) FROM messages")) == COUNT + 2)
        last_batch = "SELECT count(*) FROM messages WHERE at = (SELECT max(at) FROM messages)"
        seconds = float(psql("SELECT extract(epoch FROM max(at) - min(at)) FROM messages"))
        rate = (COUNT - int(psql(last_batch))) / seconds
        columns = "id, time, topic, payload, payload_bytes"
        psql(f"\\copy (SELECT {columns} FROM messages ORDER BY id) TO '{folder}/rows'")
        psql("CHECKPOINT")
        begun = time.monotonic()
        psql(f"\\copy copied ({columns}) FROM '{folder}/rows'")
        copy_rate = COUNT / (time.monotonic() - begun)
    print(f"Primer {rate:,.0f} rows a second; COPY by psql {copy_rate:,.0f}; ratio {rate / copy_rate:.2f}")


for part in PARTS:
    with tempfile.TemporaryDirectory() as scratch:
        {"mqtt": compare_mqtt, "postgres": compare_postgres}[part](scratch)
