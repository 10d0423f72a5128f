"""Runs a pair of nodes in network namespaces and changes their addresses.

Usage, as root: unshare --net --mount --pid --fork --kill-child --mount-proc python3 addresses.py PRIMER SCENARIO

The pod scenarios stand in for a kubelet. They take the command, environment, user, volumes, probes and DNS names from
packaging/kubernetes.yaml and packaging/Dockerfile. A shared hosts file stands in for DNS. All files are on a private
tmpfs, and all processes end with the PID namespace, so nothing needs cleaning up.
"""

import itertools
import json
import os
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

import yaml

PACKAGING = Path(__file__).resolve().parents[3] / "packaging"
MANIFEST = list(yaml.safe_load_all((PACKAGING / "kubernetes.yaml").read_text()))
DOCKERFILE = (PACKAGING / "Dockerfile").read_text()
SERVICES = [item for item in MANIFEST if item["kind"] == "Service"]
[STATEFUL_SET] = [item for item in MANIFEST if item["kind"] == "StatefulSet"]
POD = STATEFUL_SET["spec"]["template"]["spec"]
[CONTAINER] = POD["containers"]
PORTS = {port["name"]: port["containerPort"] for port in CONTAINER["ports"]}
USER, GROUP = POD["securityContext"]["runAsUser"], POD["securityContext"]["runAsGroup"]

PROGRAM, SCENARIO = sys.argv[1:]
WORK = Path("/run/work")
HOSTS = WORK / "hosts"
PASSWORD = "only-for-this-test"
SECRET = {"cluster-secret": "a-secret-only-for-this-test\n", "users": f"app:{PASSWORD}\n"}
LOGIN = ["-u", "app", "-P", PASSWORD]
HOST_NUMBERS = itertools.count(2)
RECORDS = {}


def run(*words, check=True):
    result = subprocess.run([str(word) for word in words], text=True, capture_output=True, timeout=60)
    assert not check or result.returncode == 0, result
    return result


def wait_until(what, is_done):
    deadline = time.monotonic() + 60
    while not is_done():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.2)


def publish_record(name, address):
    RECORDS[name] = address
    HOSTS.write_text("127.0.0.1 localhost\n" + "".join(f"{ip} {host}\n" for host, ip in RECORDS.items()))


class Machine:
    """The container image's file system, with its own hostname and network."""

    def __init__(self, name):
        self.name = name
        self.root = WORK / name
        self.env = dict(pair.split("=") for line in re.findall(r"^ENV (.*)", DOCKERFILE, re.M) for pair in line.split())
        self.args = json.loads(re.search(r"^CMD (.*)", DOCKERFILE, re.M)[1])
        # Unlike the released binary, a test build needs the system's shared libraries.
        for path in ["/lib", "/lib64", "/proc", "/dev"]:
            if os.path.exists(path):
                self.bind(path, path)
        self.bind(PROGRAM, "/usr/local/bin/primer")
        self.bind(HOSTS, "/etc/hosts")
        (self.root / "etc/nsswitch.conf").write_text("hosts: files\n")

    def bind(self, source, path):
        target = self.root / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        target.mkdir() if os.path.isdir(source) else target.touch()
        run("mount", "--rbind", source, target)

    def create_directories(self):
        for path in [self.root / "data", self.root / "run/primer"]:
            path.mkdir(parents=True)
            os.chown(path, USER, GROUP)

    def plug_in(self, address=None):
        number = next(HOST_NUMBERS)
        self.address = address or f"10.0.0.{number}"
        self.network, self.port = f"net{number}", f"port{number}"
        run("ip", "netns", "add", self.network)
        run(*f"ip link add {self.port} up master lan type veth peer name eth0 netns {self.network}".split())
        for line in [f"address add {self.address}/24 dev eth0", "link set lo up", "link set eth0 up"]:
            run("ip", "-n", self.network, *line.split())

    def command(self, *args):
        hostname = ["unshare", "--uts", "sh", "-c", 'echo "$0" >/proc/sys/kernel/hostname && exec "$@"', self.name]
        env = ["env", "-i", *(f"{name}={value}" for name, value in self.env.items())]
        chroot = [shutil.which("unshare"), f"--root={self.root}", "--wd=/data", f"--setgid={GROUP}", f"--setuid={USER}"]
        entrypoint = json.loads(re.search(r"^ENTRYPOINT (.*)", DOCKERFILE, re.M)[1])
        return ["ip", "netns", "exec", self.network, *hostname, *env, *chroot, *entrypoint, *args]

    def primer(self, *args, check=True):
        return run(*self.command(*args), check=check)

    def start(self):
        self.broker = subprocess.Popen(self.command(*self.args), stdout=sys.stderr)

    def is_healthy(self):
        assert self.broker.poll() is None, f"{self.name} exited"
        return self.primer("health", check=False).returncode == 0

    def cut_power(self):
        run("ip", "link", "delete", self.port)
        self.broker.kill()
        self.broker.wait()

    def states(self):
        status = self.primer("cluster", "status", "--json", check=False).stdout
        return sorted(node["state"] for node in json.loads(status or "{}").get("nodes", []))

    def put(self, payload):
        self.primer("queue", "put", "jobs", "-m", payload)

    def assert_jobs(self, *expected):
        def jobs():
            return self.primer("queue", "browse", "jobs", check=False).stdout

        wait_until(f"{self.name} has the jobs {expected}", lambda: all(job in jobs() for job in expected))


def wait_for_pair(pair):
    for node in pair:
        wait_until(f"{node.name} is connected to one other node", lambda: node.states() == ["connected", "here"])
        wait_until(f"{node.name} is replicated", lambda: node.primer("cluster", "ready", check=False).returncode == 0)


def service_links():
    """Returns the variables that a kubelet sets for each Service that has a cluster IP."""
    links, ip = {}, "10.96.0.10"
    for service in SERVICES:
        if service["spec"].get("clusterIP") == "None":
            continue
        prefix = service["metadata"]["name"].upper().replace("-", "_")
        ports = service["spec"]["ports"]
        first = ports[0]["port"]
        links |= {f"{prefix}_SERVICE_HOST": ip, f"{prefix}_SERVICE_PORT": first}
        links[f"{prefix}_PORT"] = f"tcp://{ip}:{first}"
        for port in ports:
            number = port["port"]
            link = f"{prefix}_PORT_{number}_TCP"
            links[f"{prefix}_SERVICE_PORT_{port['name'].upper()}"] = number
            links |= {link: f"tcp://{ip}:{number}", f"{link}_PROTO": "tcp", f"{link}_PORT": number, f"{link}_ADDR": ip}
    return links


class Pod(Machine):
    def __init__(self, ordinal):
        super().__init__(f"{STATEFUL_SET['metadata']['name']}-{ordinal}")
        self.env |= service_links()
        for variable in CONTAINER["env"]:
            if "value" in variable:
                self.env[variable["name"]] = self.expand(variable["value"])
            else:
                assert variable["valueFrom"] == {"fieldRef": {"fieldPath": "metadata.name"}}
                self.env[variable["name"]] = self.name
        self.args = [self.expand(arg) for arg in CONTAINER["args"]]
        self.mounts = {mount["name"]: self.root / mount["mountPath"][1:] for mount in CONTAINER["volumeMounts"]}
        self.provision_claims()

    def expand(self, text):
        return re.sub(r"\$\((\w+)\)", lambda match: self.env[match[1]], text)

    def create_volume(self, name, mode):
        path = self.mounts[name]
        shutil.rmtree(path, ignore_errors=True)
        path.mkdir(parents=True)
        os.chown(path, 0, POD["securityContext"]["fsGroup"])
        path.chmod(mode)
        return path

    def provision_claims(self):
        for claim in STATEFUL_SET["spec"]["volumeClaimTemplates"]:
            (self.create_volume(claim["metadata"]["name"], 0o2775) / "lost+found").mkdir(0o700)

    def schedule(self):
        for volume in POD["volumes"]:
            path = self.create_volume(volume["name"], 0o2777 if "emptyDir" in volume else 0o2755)
            for key, value in SECRET.items() if "secret" in volume else []:
                (path / key).write_text(value)
                (path / key).chmod(volume["secret"]["defaultMode"])
        self.plug_in()
        self.start()
        # The record appears after the process has started, as it can in a real cluster.
        self.wait_for("startupProbe")
        [headless] = [item for item in SERVICES if item["metadata"]["name"] == STATEFUL_SET["spec"]["serviceName"]]
        assert headless["spec"]["publishNotReadyAddresses"]
        publish_record(f"{self.name}.{headless['metadata']['name']}", self.address)

    def delete(self):
        self.broker.terminate()
        assert self.broker.wait(POD["terminationGracePeriodSeconds"]) == 0
        run("ip", "link", "delete", self.port)

    def http_status(self, port, path):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            return opener.open(f"http://{self.address}:{PORTS[port]}{path}", timeout=5).status
        except urllib.error.HTTPError as error:
            return error.code
        except OSError:
            return None

    def passes(self, probe):
        assert self.broker.poll() is None, f"{self.name} exited"
        return self.http_status(**CONTAINER[probe]["httpGet"]) == 200

    def wait_for(self, probe):
        wait_until(f"{self.name} passes its {probe}", lambda: self.passes(probe))

    def client(self, *args):
        """Runs a command as a client outside the pod, on the port that the Service forwards to."""
        [port] = SERVICES[0]["spec"]["ports"]
        return run(PROGRAM, *args, "-h", self.address, "-p", PORTS[port["targetPort"]], check=False)


def wait_for_pods(pods):
    for pod in pods:
        pod.wait_for("readinessProbe")
        assert pod.passes("livenessProbe")
    wait_for_pair(pods)


def start_pods():
    pods = [Pod(ordinal) for ordinal in range(STATEFUL_SET["spec"]["replicas"])]
    for pod in pods:
        pod.schedule()
    wait_for_pods(pods)
    pods[0].primer("queue", "create", "jobs")
    pods[0].put("first-job")
    return pods


def first_pod_alone():
    first, second = pods = [Pod(0), Pod(1)]
    first.schedule()
    first.wait_for("readinessProbe")
    publish = ["pub", "-t", "greeting", "-m", "hello", "-q", "1", "-r"]
    assert first.client(*publish, *LOGIN).returncode == 0
    assert first.client(*publish).returncode != 0, "anonymous client was accepted"
    assert first.client("cluster", "secret", *LOGIN).returncode != 0, "application user can read the cluster secret"
    for path in ["/api/v5/clients", "/metrics"]:
        assert first.http_status("http", path) == 401, f"{path} does not require a key"
    second.schedule()
    wait_for_pods(pods)
    assert "hello" in second.client("sub", "-t", "greeting", "-C", "1", "-W", "30", *LOGIN).stdout


def pods_change_addresses():
    pods = start_pods()
    pods[1].delete()
    pods[0].put("second-job")
    pods[1].schedule()
    wait_for_pods(pods)
    for pod in pods:
        pod.cut_power()
    for pod in pods:
        pod.schedule()
    wait_for_pods(pods)
    pods[1].assert_jobs("first-job", "second-job")


def pod_loses_volume():
    first, second = pods = start_pods()
    wait_for_pair(pods)  # the job is acknowledged with one copy if the second pod stalls
    first.cut_power()
    first.provision_claims()
    first.schedule()
    wait_for_pods(pods)
    second.cut_power()
    first.assert_jobs("first-job")


def start_gateways():
    """Sets up a pair with `init` and `init --join`, then cuts the power to both."""
    first, second = pair = [Machine("gate-a"), Machine("gate-b")]
    for node in pair:
        node.create_directories()
        node.plug_in()
        if node is first:
            node.primer("init")
        else:
            node.primer("init", "--join", json.loads(first.primer("cluster", "invite", "--json").stdout)["join"])
        node.start()
        wait_until(f"{node.name} is healthy", node.is_healthy)
    wait_for_pair(pair)
    first.primer("queue", "create", "jobs")
    first.put("first-job")
    wait_for_pair(pair)
    time.sleep(1)  # the list of members is written to disk in the background
    for node in pair:
        node.cut_power()
    return pair


def gateways_find_hostnames():
    first, second = pair = start_gateways()
    # The second node's stored address now leads the first node to itself.
    first.plug_in(second.address)
    second.plug_in()
    publish_record(second.name, second.address)
    for node in pair:
        node.start()
    wait_for_pair(pair)
    second.assert_jobs("first-job")


def gateways_reconnect_by_command():
    first, second = pair = start_gateways()
    for node in pair:
        node.plug_in()
        node.start()
    for node in pair:
        wait_until(f"{node.name} is healthy", node.is_healthy)
        node.put(f"job-of-{node.name}")
        assert "connected" not in node.states()
    for address, error in [(second.address, "belongs to this node"), ("10.0.0.1", "failed to connect")]:
        assert error in second.primer("cluster", "reconnect", address, check=False).stderr

    def hint():
        return re.search(r"`primer (cluster reconnect [^`]+)`", first.primer("status", "--json", check=False).stdout)

    wait_until("the alarm shows the command", hint)
    second.primer(*hint()[1].split())
    wait_for_pair(pair)
    for node in pair:
        node.assert_jobs("first-job", "job-of-gate-a", "job-of-gate-b")

    # The new addresses are stored, so the command is only needed once.
    for node in pair:
        node.broker.terminate()
    for node in pair:
        node.broker.wait(30)
    for node in pair:
        node.start()
    wait_for_pair(pair)


def served_certificate(node, host=None, port=8883):
    """Returns the certificate that a device with the site's ca.crt accepts for `host`, or None."""
    context = ssl.create_default_context(cafile=node.root / "data/ca.crt")
    try:
        with socket.create_connection((node.address, port), timeout=5) as stream:
            with context.wrap_socket(stream, server_hostname=host or node.address) as tls:
                return tls.getpeercert(binary_form=True)
    except OSError:
        return None


def certificate_alarms(node):
    alarms = json.loads(node.primer("status", "--json", check=False).stdout)["alarms"]
    return [alarm for alarm in alarms if alarm["name"] == "certificate"]


def change_address(node, address):
    run("ip", "-n", node.network, "address", "del", f"{node.address}/24", "dev", "eth0")
    run("ip", "-n", node.network, "address", "add", f"{address}/24", "dev", "eth0")
    node.address = address


def add_docker_bridge(node):
    for line in ["link add docker0 up type bridge", "address add 172.17.0.1/16 dev docker0"]:
        run("ip", "-n", node.network, *line.split())


def init_gateway(*options):
    node = Machine("gate")
    node.create_directories()
    node.plug_in()
    node.primer("init", *options)
    return node


def start_and_wait(node):
    node.start()
    wait_until(f"{node.name} is healthy", node.is_healthy)


def certificates_follow_addresses():
    pair = start_gateways()
    for node in pair:
        node.plug_in()
        add_docker_bridge(node)
        node.start()
    for node in pair:
        wait_until(f"{node.name} has a valid certificate after startup", lambda: served_certificate(node))
    node = pair[1]
    file = (node.root / "data/server.crt").read_bytes()
    change_address(node, "10.0.0.200")
    for port in [8883, 18083]:
        wait_until(f"port {port} has a valid certificate again", lambda: served_certificate(node, port=port))
    assert served_certificate(node) == served_certificate(node, "gate-b.local", 18083)
    assert (node.root / "data/server.crt").read_bytes() == file, "renewal wrote to flash"
    assert not certificate_alarms(node)


def certificate_alarm_in_new_network():
    node = init_gateway("--host", "mqtt.example.com", "--host", "10.0.0.250")
    start_and_wait(node)
    change_address(node, "10.0.0.200")
    wait_until("the certificate is renewed", lambda: served_certificate(node))
    assert served_certificate(node, "mqtt.example.com") and served_certificate(node, "10.0.0.250")

    run("ip", "address", "add", "192.168.7.1/24", "dev", "lan")
    change_address(node, "192.168.7.2")
    wait_until("the alarm is raised", lambda: certificate_alarms(node))
    [alarm] = certificate_alarms(node)
    assert "192.168.7.2" in alarm["text"] and not served_certificate(node), alarm
    node.broker.terminate()
    node.broker.wait(30)
    node.primer(*shlex.split(re.search(r"`primer ([^`]+)`", alarm["hint"])[1]))
    start_and_wait(node)
    for host in [node.address, "mqtt.example.com", "10.0.0.250"]:
        assert served_certificate(node, host), host
    assert not certificate_alarms(node)


def certificate_alarm_for_explicit_host():
    node = Machine("gate")
    node.create_directories()
    node.plug_in()
    node.primer("init", "--host", node.address)
    start_and_wait(node)
    time.sleep(3)  # the broker checks its addresses every 2 s
    run("ip", "address", "add", "192.168.7.1/24", "dev", "lan")
    change_address(node, "192.168.7.2")
    wait_until("the alarm is raised", lambda: certificate_alarms(node))


def third_party_certificate_alarm():
    node = init_gateway()

    def install(names):
        files = ["-keyout", node.root / "data/server.key", "-out", node.root / "data/server.crt"]
        options = "-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=gate".split()
        run("openssl", "req", *options, "-addext", f"subjectAltName={names}", *files)
        shutil.copy(node.root / "data/server.crt", node.root / "data/ca.crt")

    install(f"DNS:mqtt.example.com,IP:{node.address}")
    start_and_wait(node)
    time.sleep(3)  # the broker checks its addresses every 2 s
    change_address(node, "10.0.0.200")
    wait_until("the alarm is raised", lambda: certificate_alarms(node))
    # The address belongs to a router or a load balancer, and was never this machine's.
    install("DNS:mqtt.example.com,IP:10.0.0.250")
    wait_until("the new certificate is served", lambda: served_certificate(node, "10.0.0.250"))
    wait_until("the alarm is cleared", lambda: not certificate_alarms(node))


os.umask(0o022)
run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
WORK.mkdir()
HOSTS.write_text("127.0.0.1 localhost\n")
for line in ["link set lo up", "link add lan up type bridge", "address add 10.0.0.1/24 dev lan"]:
    run("ip", *line.split())
globals()[SCENARIO]()
