"""Starts brokers for a benchmark: a single process, a cluster, a site created by `primer init`, or a rule engine."""

import contextlib
import json
import os
import shlex
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
from ports import free_port

START_SECONDS_MAX = 60

RULE = 'rule("forward", "sensors/+", |msg| { if msg.json.celsius > 0.0 { enqueue("jobs", msg); } ok });'
READINGS = "-q 1 -t sensors --json-payload"


@dataclass
class Target:
    """A running deployment."""

    port: int
    pids: list
    # Extra options that primer-bench needs for this deployment.
    options: str = ""

    def arguments(self):
        return ["-p", str(self.port), "--pid", ",".join(map(str, self.pids)), *shlex.split(self.options)]


def wait_until(is_ready, what):
    deadline = time.monotonic() + START_SECONDS_MAX
    while not is_ready():
        if time.monotonic() > deadline:
            raise RuntimeError(f"timed out waiting for {what}")
        time.sleep(0.02)


def accepts(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def succeeds(*command):
    return subprocess.run(list(map(str, command)), capture_output=True, check=False).returncode == 0


@contextlib.contextmanager
def running(command):
    """Runs a shell command with a free {port} and an empty {dir}, and yields a target once the port is open."""
    port = free_port()
    with tempfile.TemporaryDirectory() as directory:
        log = Path(directory, "broker.log")
        filled = command.replace("{port}", str(port)).replace("{dir}", directory)
        with log.open("w") as file:
            process = subprocess.Popen(["sh", "-c", filled], stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        try:
            wait_until(lambda: accepts(port) or process.poll() is not None, f"`{filled}` to start")
            if process.poll() is not None:
                raise RuntimeError(f"failed to start `{filled}`:\n{log.read_text()}")
            yield Target(port, [process.pid])
        finally:
            process.kill()
            process.wait()


@dataclass(frozen=True)
class Deployment:
    """The shell command for one broker process, and a context manager that starts everything with that command."""

    command: str
    start: Callable = running


@contextlib.contextmanager
def cluster(command, size):
    """Yields the nodes of a cluster. Fills in each node's {node} name and {cluster} address.

    {members} expands to all node addresses in Primer's syntax, and {routes} to the same list in NATS syntax.
    """
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(size)]
    command = command.replace("{members}", ",".join(addresses))
    command = command.replace("{routes}", ", ".join(f'"nats://{address}"' for address in addresses))
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(running(command.replace("{node}", f"node{number}").replace("{cluster}", address)))
            for number, address in enumerate(addresses)
        ]


def all_pids(targets):
    return [pid for target in targets for pid in target.pids]


@contextlib.contextmanager
def primer_pair(programs, command):
    """Yields both nodes of a Primer cluster, once each one can replicate to the other."""
    joining = "--node {node} --cluster-bind {cluster} --join the-secret-of-a-benchmark@{members}"
    with cluster(f"{command} {joining}", 2) as nodes:
        for node in nodes:
            is_ready = lambda: succeeds(programs.primer, "cluster", "ready", "-p", node.port)
            wait_until(lambda: member_count(programs, node) == 2 and is_ready(), "the Primer cluster to form")
        yield nodes


def member_count(programs, node):
    command = [programs.primer, "cluster", "status", "--json", "-p", str(node.port)]
    status = subprocess.run(command, capture_output=True, check=False).stdout
    return len(json.loads(status or "{}").get("nodes", []))


def primer_cluster(programs):
    @contextlib.contextmanager
    def start(command):
        with primer_pair(programs, command) as nodes:
            yield Target(nodes[0].port, all_pids(nodes))

    return Deployment(programs.durable_primer(), start)


def nats_cluster(programs, command):
    @contextlib.contextmanager
    def start(command):
        with cluster(command, 3) as nodes:
            # NATS accepts MQTT clients once it has elected a leader and created its streams.
            probe = [programs.bench, "conn", "-c", 1, "-q", 1, "-d", 0, "--patience", 1, "-p", nodes[0].port]
            wait_until(lambda: succeeds(*probe), "the NATS cluster to form")
            yield Target(nodes[0].port, all_pids(nodes))

    return Deployment(command, start)


def primer_rule(programs, node_count):
    """Returns Primer with a rule that feeds a queue. With two nodes, the worker connects to the second one."""
    worker = f"{READINGS} --filter '$queue/jobs'"

    @contextlib.contextmanager
    def start(command):
        if node_count == 1:
            with running(command) as node:
                yield Target(node.port, node.pids, worker)
        else:
            with primer_pair(programs, command) as nodes:
                yield Target(nodes[0].port, all_pids(nodes), f"{worker} --subscriber-port {nodes[1].port}")

    prepare = f"mkdir {{dir}}/rules; printf %s {shlex.quote(RULE)} > {{dir}}/rules/forward.rhai"
    return Deployment(f"{prepare}; {programs.durable_primer()} --rules {{dir}}/rules", start)


def node_red_flow(port):
    """Returns the equivalent of RULE."""
    mqtt = {"z": "tab", "broker": "broker", "qos": "1"}
    script = "return msg.payload.celsius > 0 ? msg : null"
    return [
        {"id": "tab", "type": "tab"},
        {"id": "broker", "type": "mqtt-broker", "broker": "127.0.0.1", "port": port, "autoConnect": True},
        {"id": "in", "type": "mqtt in", **mqtt, "topic": "sensors/+", "datatype": "json", "wires": [["test"]]},
        {"id": "test", "z": "tab", "type": "function", "func": script, "outputs": 1, "wires": [["out"]]},
        {"id": "out", "type": "mqtt out", **mqtt, "topic": "jobs"},
    ]


def node_red_rule(programs):
    @contextlib.contextmanager
    def start(command):
        with running(command) as broker:
            flow = shlex.quote(json.dumps(node_red_flow(broker.port)))
            program = shlex.join(map(str, [programs.node, programs.node_red]))
            options = "-u {dir} -p {port} -D uiHost=127.0.0.1 --no-telemetry"
            with running(f"printf %s {flow} > {{dir}}/flows.json; exec {program} {options}") as node_red:
                target = Target(broker.port, all_pids([broker, node_red]), f"{READINGS} --filter jobs")
                # The probe loses messages until the flow has subscribed.
                probe = "fan-in -c 1 --window 1 --warm-up 0 -d 0.1 --patience 0.5".split()
                wait_until(lambda: succeeds(programs.bench, *probe, *target.arguments()), "the Node-RED flow to start")
                yield target

    return Deployment(programs.in_memory()["mosquitto"].command, start)


def primer_site(programs):
    """Returns a site created by `primer init`. Clients log in over TLS, as a user that may only use its own topics."""
    user, password = "boiler", "the-password-of-a-benchmark"

    @contextlib.contextmanager
    def start(command):
        with tempfile.TemporaryDirectory() as site:
            # `primer init` saves a context, which must not replace the user's own.
            environment = {**os.environ, "XDG_CONFIG_HOME": site}
            subprocess.run([programs.primer, "init", site], env=environment, stdout=subprocess.DEVNULL, check=True)
            tls_port = free_port()
            with running(f"cd {shlex.quote(site)}; {command.replace('{tls_port}', str(tls_port))}") as node:
                create = [programs.primer, "user", "create", user, "--permissions", "sensor", "-p", str(node.port)]
                subprocess.run(create, input=password, text=True, stdout=subprocess.DEVNULL, check=True)
                login = f"--cafile {shlex.quote(site)}/ca.crt -u {user} -P {password} -t devices/{user}"
                # Password hashing makes logins slow on a busy machine.
                yield Target(tls_port, node.pids, f"{login} --patience 15")

    # Only the addresses differ from the generated configuration.
    tcp = "--set listeners.tcp.default.bind=127.0.0.1:{port}"
    tls = "--set listeners.ssl.default.bind=127.0.0.1:{tls_port}"
    return Deployment(f"exec {shlex.quote(str(programs.primer))} serve {tcp} {tls} --http-bind 127.0.0.1:0", start)
