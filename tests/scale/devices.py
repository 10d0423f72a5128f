#!/usr/bin/env python3
"""Benchmarks Primer's device registry with many devices: memory, startup time, listing and reconnects.

    python3 tests/scale/devices.py target/dist/primer [DEVICES]

Requires Linux. Uses only the Python standard library.
"""

import json
import os
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time

from ports import free_port

PRIMER = os.path.abspath(sys.argv[1])
COUNT = int(sys.argv[2]) if len(sys.argv) > 2 else 100_000
WINDOW = 200  # number of concurrent logins
PATIENCE_S = 120
PORT = free_port()


class Broker:
    """A running broker. `seconds` is the time from launch to the first CONNACK."""

    def __init__(self, folder, registry="true"):
        begun = time.monotonic()
        words = [PRIMER, "serve", "--port", str(PORT), "--data", folder, "--no-http"]
        self.process = subprocess.Popen(
            words, env={**os.environ, "PRIMER_LOG": "warn", "PRIMER_DEVICES__REGISTRY": registry}
        )
        while time.monotonic() < begun + PATIENCE_S:
            try:
                reconnect([("", None)])
                break
            except ConnectionRefusedError:
                time.sleep(0.005)
        self.seconds = time.monotonic() - begun

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.process.wait(PATIENCE_S)

    def proc(self, file, field):
        with open(f"/proc/{self.process.pid}/{file}") as lines:
            return next(int(line.split()[1]) for line in lines if line.startswith(field))

    def megabytes(self):
        return self.proc("status", "RssAnon") * 1024 / 1e6

    def cpu_seconds(self):
        with open(f"/proc/{self.process.pid}/stat") as stat:
            return sum(map(int, stat.read().split()[13:15])) / os.sysconf("SC_CLK_TCK")


def primer(*words, given=None):
    words = [PRIMER, *words, "--port", str(PORT)]
    return subprocess.run(words, input=given, text=True, capture_output=True, check=True, timeout=PATIENCE_S).stdout


def connect_packet(name, secret):
    texts = [name] if secret is None else [name, name, secret]
    body = b"\0\4MQTT\4" + (b"\x02" if secret is None else b"\xc2") + b"\0\0"
    body += b"".join(struct.pack(">H", len(text)) + text.encode() for text in texts)
    return bytes([0x10, len(body)]) + body


def reconnect(devices):
    """Logs in once as each device, then drops the connection."""
    for first in range(0, len(devices), WINDOW):
        sockets = []
        for name, secret in devices[first : first + WINDOW]:
            sockets.append(socket.create_connection(("127.0.0.1", PORT), PATIENCE_S))
            sockets[-1].sendall(connect_packet(name, secret))
        for one in sockets:
            assert one.recv(4) == b"\x20\2\0\0", "broker rejected the device's login"
            one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # avoids TIME_WAIT
            one.close()


def storm(title, broker, devices, is_over=lambda: True):
    begun, cpu, written = time.monotonic(), broker.cpu_seconds(), broker.proc("io", "write_bytes")
    reconnect(devices)
    while not is_over():
        assert time.monotonic() < begun + 2 * PATIENCE_S, "timed out waiting for device events"
        time.sleep(0.1)
    written = (broker.proc("io", "write_bytes") - written) / 1e6
    cpu = broker.cpu_seconds() - cpu
    print(f"reconnects, {title}: {time.monotonic() - begun:.1f} s, {cpu:.1f} CPU s, {written:.0f} MB written")


def median_ms(*words):
    times = []
    for _ in range(1 if "--all" in words else 21):
        begun = time.monotonic()
        primer(*words)
        times.append(time.monotonic() - begun)
    return f"{statistics.median(times) * 1000:.0f} ms"


def main(folder):
    names = [f"sensor-{number:06}" for number in range(COUNT)]
    with Broker(f"{folder}/off", registry="false") as broker:
        storm("no registry", broker, [(name, None) for name in names])
    with Broker(f"{folder}/on") as broker:
        empty, begun = broker.megabytes(), time.monotonic()
        added = primer("device", "create", "--group", "sensors", "--file", "-", given="\n".join(names))
        devices = [line.split("\t") for line in added.splitlines()]
        print(f"add {len(devices)}: {time.monotonic() - begun:.1f} s")
        # Wait until all devices are offline. A device that is online at shutdown and reconnects within the grace
        # period would produce one fewer event in the next storm.
        are_gone = lambda: not json.loads(primer("device", "ls", "--online", "--json"))["devices"]
        storm("secrets", broker, devices, are_gone)
        print(f"memory afterwards: {broker.megabytes() - empty:.0f} MB above an empty broker")
    with Broker(f"{folder}/on") as broker:
        print(f"start: {broker.seconds:.2f} s; memory: {broker.megabytes() - empty:.0f} MB above an empty broker")
        for words in (["show", names[-1]], ["ls"], ["ls", "--online"], ["ls", "--group", "none"], ["ls", "--all"]):
            print(f"device {' '.join(words)}: {median_ms('device', *words)}")
        primer("queue", "create", "presence")
        has_all = lambda: json.loads(primer("queue", "show", "presence", "--json"))["messages"] == 2 * COUNT
        storm("secrets, all events in the queue", broker, devices, has_all)


with tempfile.TemporaryDirectory() as scratch:
    main(scratch)
