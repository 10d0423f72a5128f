"""The programs of a run: their versions and their settings, and the machine on which they run."""

import contextlib
import hashlib
import json
import os
import platform
import re
import shlex
import socket
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

START_SECONDS_MAX = 30

# Each limit that a load would reach is lifted. As in primer-bench, {port} and {dir} are filled in at the start.
MOSQUITTO = """\
listener {port} 127.0.0.1
allow_anonymous true
max_queued_messages 0
max_inflight_messages 0
set_tcp_nodelay true
"""
MOSQUITTO_SAVING = """\
persistence true
persistence_location {dir}/
autosave_interval 1
"""
MOSQUITTO_ON_CHANGES = "autosave_on_changes true\n"
# FlashMQ allows no more pending messages than these, and no shorter interval between saves.
FLASHMQ = """\
allow_anonymous true
max_qos_msg_pending_per_client 65535
max_qos_bytes_pending_per_client 1000000000
client_max_write_buffer_size 1000000000
listen {
  protocol mqtt
  inet_protocol ip4
  inet4_bind_address 127.0.0.1
  port {port}
  tcp_nodelay true
}
"""
FLASHMQ_SAVING = """\
storage_dir {dir}
save_state_interval 300
"""
# NATS allows a session 65,535 pending messages, and counts a filter that ends in # twice.
NATS = """\
listen: 127.0.0.1:-1
server_name: one
max_pending: 1GB
jetstream { store_dir: "{dir}" }
mqtt { host: 127.0.0.1, port: {port}, max_ack_pending: 32767 }
"""
SETTINGS = {
    "mosquitto": MOSQUITTO,
    "mosquitto, each second (additional settings)": MOSQUITTO_SAVING,
    "mosquitto, each change (additional settings)": MOSQUITTO_SAVING + MOSQUITTO_ON_CHANGES,
    "FlashMQ": FLASHMQ,
    "FlashMQ with persistence (additional settings)": FLASHMQ_SAVING,
    "NATS": NATS,
}

MOSQUITTO_EACH_SECOND = "mosquitto, each second"
MOSQUITTO_EACH_CHANGE = "mosquitto, each change"


@dataclass
class Programs:
    primer: Path
    bench: Path
    mosquitto: Path
    flashmq: Path | None
    nats: Path
    node: Path
    node_red: Path

    def brokers(self):
        """Returns the program of each broker."""
        paths = {"Primer": self.primer, "mosquitto": self.mosquitto, "FlashMQ": self.flashmq, "NATS": self.nats}
        return {name: path for name, path in paths.items() if path}

    def in_memory(self):
        """Returns the shell command that starts each broker."""
        commands = {
            "Primer": f"exec {shlex.quote(str(self.primer))} serve --bind 127.0.0.1 -p {{port}}",
            "mosquitto": configured(self.mosquitto, MOSQUITTO),
            "FlashMQ": self.flashmq and configured(self.flashmq, FLASHMQ),
            "NATS": configured(self.nats, NATS),
        }
        return {name: command for name, command in commands.items() if command}

    def durable(self):
        """Returns the shell commands for brokers that keep their data in {dir}."""
        commands = {
            "Primer": self.in_memory()["Primer"] + " --data {dir}/data",
            MOSQUITTO_EACH_CHANGE: configured(self.mosquitto, MOSQUITTO + MOSQUITTO_SAVING + MOSQUITTO_ON_CHANGES),
            MOSQUITTO_EACH_SECOND: configured(self.mosquitto, MOSQUITTO + MOSQUITTO_SAVING),
            "FlashMQ": self.flashmq and configured(self.flashmq, FLASHMQ + FLASHMQ_SAVING),
            "NATS": configured(self.nats, NATS),
        }
        return {name: command for name, command in commands.items() if command}

    def describe(self):
        versions = {}
        for name, path in self.brokers().items():
            versions[name] = version_of(path, "-h" if name == "mosquitto" else "--version")
        versions["Node-RED"] = json.loads(self.node_red.with_name("package.json").read_text())["version"]
        versions["Node.js"] = version_of(self.node, "--version")
        # Two builds of Primer have the same version, and their results must not be mixed.
        digest = hashlib.sha256(self.primer.read_bytes()).hexdigest()
        return {"versions": versions, "primer_sha256": digest, "settings": SETTINGS}


def configured(program, settings):
    # Started by root, mosquitto becomes another user, who has to write to the folder.
    prepare = f"chmod 777 {{dir}}; printf %s {shlex.quote(settings)} > {{dir}}/broker.conf"
    return f"{prepare}; exec {shlex.quote(str(program))} -c {{dir}}/broker.conf"


def version_of(program, option):
    # mosquitto ends its help with an error code.
    printed = subprocess.run([program, option], capture_output=True, text=True, check=False).stdout
    return re.search(r"\d+\.\d+\.\d+", printed)[0]


def describe_machine(disk):
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    kernel = re.match(r"\d+\.\d+", platform.release())[0]
    file_system = subprocess.check_output(["df", "--output=fstype", disk], text=True).split()[-1]
    processor = f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else platform.machine()})"
    return f"{processor}, {memory_gib:.0f} GiB of memory, Linux {kernel} and {file_system}"


@contextlib.contextmanager
def running(command):
    """Starts a broker in an empty folder, and yields its port and its process identifier."""
    with socket.create_server(("127.0.0.1", 0)) as placeholder:
        port = placeholder.getsockname()[1]
    with tempfile.TemporaryDirectory() as folder:
        log = Path(folder, "broker.log")
        filled = command.replace("{port}", str(port)).replace("{dir}", folder)
        with log.open("w") as file:
            process = subprocess.Popen(["sh", "-c", filled], stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        try:
            deadline = time.monotonic() + START_SECONDS_MAX
            while not accepts(port):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"a broker does not start: {filled}\n{log.read_text()}")
                time.sleep(0.01)
            yield port, process.pid
        finally:
            process.kill()
            process.wait()


def accepts(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
