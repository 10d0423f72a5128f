"""Describes the benchmarked programs, their versions and settings, and the machine they run on."""

import hashlib
import json
import os
import platform
import re
import shlex
import subprocess
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from deployments import Deployment

# Replaced with `true` or `false`, whichever gives mosquitto the better result for a workload.
NODELAY = "{nodelay}"

# Any limit that a workload would hit is raised. As in primer-bench, {port} and {dir} are filled in at startup.
# With an unlimited window (0 or 65535), mosquitto 2.1 logs a warning for every QoS 1 message.
# `user root` keeps it from switching to a user who cannot read the plugin, and is ignored for other users.
MOSQUITTO = """\
listener {port} 127.0.0.1
allow_anonymous true
user root
max_queued_messages 0
max_inflight_messages 65534
set_tcp_nodelay {nodelay}
"""
MOSQUITTO_SQLITE = """\
persistence_location {dir}/
global_plugin {plugin}
plugin_opt_sync full
plugin_opt_flush_period 0
"""
# The window matches that of Primer's bridge. primer-bench fills in {durable} and {remote}.
MOSQUITTO_BRIDGE = """\
max_inflight_messages 1000
persistence {durable}
persistence_location {dir}/
connection bench
address 127.0.0.1:{remote}
topic bench/# out 1
bridge_protocol_version mqttv50
cleansession false
restart_timeout 1
notifications false
try_private false
bridge_attempt_unsubscribe false
"""
# These are the highest pending message limit and the shortest save interval that FlashMQ allows.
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
# NATS allows 65,535 pending messages per session, and counts a filter that ends in # twice.
NATS = """\
listen: 127.0.0.1:-1
server_name: {node}
max_pending: 1GB
jetstream { store_dir: "{dir}"{sync} }
mqtt { host: 127.0.0.1, port: {port}, max_ack_pending: 32767 }
"""
NATS_SYNC = ", sync_interval: always"
NATS_CLUSTER = """\
cluster { name: bench, listen: "{cluster}", routes: [{routes}] }
"""
SETTINGS = {
    "mosquitto": MOSQUITTO,
    "mosquitto with SQLite (additional settings)": MOSQUITTO_SQLITE,
    "mosquitto as a bridge (additional settings)": MOSQUITTO_BRIDGE,
    "FlashMQ": FLASHMQ,
    "FlashMQ with persistence (additional settings)": FLASHMQ_SAVING,
    "NATS": NATS.replace("{sync}", ""),
    "NATS with fsync (replaces the jetstream line)": f'jetstream {{ store_dir: "{{dir}}"{NATS_SYNC} }}\n',
    "NATS in a cluster (additional settings)": NATS_CLUSTER,
}

MOSQUITTO_WITH_SQLITE = "mosquitto with SQLite"
NATS_WITH_FSYNC = "NATS with fsync"


@dataclass
class Programs:
    primer: Path
    bench: Path
    mosquitto: Path
    # Available since mosquitto 2.1.
    sqlite_plugin: Path | None
    flashmq: Path | None
    nats: Path
    node: Path
    node_red: Path

    def brokers(self):
        """Returns the path to each broker's executable."""
        paths = {"Primer": self.primer, "mosquitto": self.mosquitto, "FlashMQ": self.flashmq, "NATS": self.nats}
        return {name: path for name, path in paths.items() if path}

    @cached_property
    def has_current_nats(self):
        """NATS 2.10 added QoS 2 and `sync_interval`."""
        return tuple(map(int, version_of(self.nats, "--version").split("."))) >= (2, 10)

    def skipped(self):
        """Describes the modes that cannot be measured with these programs."""
        available = {
            "FlashMQ (not installed)": self.flashmq,
            f"{MOSQUITTO_WITH_SQLITE} (requires 2.1)": self.sqlite_plugin,
            f"{NATS_WITH_FSYNC} and at QoS 2 (requires 2.10)": self.has_current_nats,
        }
        return [mode for mode, is_available in available.items() if not is_available]

    def plain_primer(self):
        return f"exec {shlex.quote(str(self.primer))} serve --bind 127.0.0.1 -p {{port}}"

    def durable_primer(self):
        return self.plain_primer() + " --data {dir}/data"

    def nats_modes(self, settings):
        """Returns the shell commands for NATS with its default sync interval, and with an fsync for every write."""
        modes = {NATS_WITH_FSYNC: NATS_SYNC, "NATS": ""} if self.has_current_nats else {"NATS": ""}
        return {name: configured(self.nats, settings.replace("{sync}", sync)) for name, sync in modes.items()}

    def in_memory(self):
        """Returns each broker without optional persistence."""
        commands = {
            "Primer": self.plain_primer(),
            "mosquitto": configured(self.mosquitto, MOSQUITTO),
            "FlashMQ": self.flashmq and configured(self.flashmq, FLASHMQ),
            "NATS": self.nats_modes(NATS.replace("{node}", "one"))["NATS"],
        }
        return {name: Deployment(command) for name, command in commands.items() if command}

    def durable(self):
        """Returns the brokers that store their data in {dir}."""
        sqlite = MOSQUITTO + MOSQUITTO_SQLITE.replace("{plugin}", str(self.sqlite_plugin))
        commands = {
            "Primer": self.durable_primer(),
            MOSQUITTO_WITH_SQLITE: self.sqlite_plugin and configured(self.mosquitto, sqlite),
            **self.nats_modes(NATS.replace("{node}", "one")),
            "FlashMQ": self.flashmq and configured(self.flashmq, FLASHMQ + FLASHMQ_SAVING),
        }
        return {name: Deployment(command) for name, command in commands.items() if command}

    def describe(self):
        versions = {}
        for name, path in self.brokers().items():
            versions[name] = version_of(path, "-h" if name == "mosquitto" else "--version")
        versions["Node-RED"] = json.loads(self.node_red.with_name("package.json").read_text())["version"]
        versions["Node.js"] = version_of(self.node, "--version")
        # Different builds of Primer can share a version number, and their results must not be mixed.
        digest = hashlib.sha256(self.primer.read_bytes()).hexdigest()
        return {"versions": versions, "primer_sha256": digest, "settings": SETTINGS, "skipped": self.skipped()}


def configured(program, settings):
    prepare = f"printf %s {shlex.quote(settings)} > {{dir}}/broker.conf"
    return f"{prepare}; exec {shlex.quote(str(program))} -c {{dir}}/broker.conf"


def binary_of(program):
    """Returns the binary behind a launcher from `install-peers`, or else the program itself."""
    unpacked = program.parent.parent / "root/usr/sbin" / program.name
    return unpacked if unpacked.exists() else program


def version_of(program, option):
    # mosquitto exits with a nonzero status after printing its help.
    printed = subprocess.run([program, option], capture_output=True, text=True, check=False).stdout
    return re.search(r"\d+\.\d+\.\d+", printed)[0]


def describe_machine(disk):
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    kernel = re.match(r"\d+\.\d+", platform.release())[0]
    file_system = subprocess.check_output(["df", "--output=fstype", disk], text=True).split()[-1]
    processor = f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else platform.machine()})"
    return f"{processor}, {memory_gib:.0f} GiB of memory, Linux {kernel} and {file_system}"
