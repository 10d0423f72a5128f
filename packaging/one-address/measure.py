#!/usr/bin/env python3
"""Measures the outage that devices see when their node fails or is taken down, behind HAProxy and keepalived.

Usage, as root: unshare --net --mount python3 measure.py PATH-TO-PRIMER EVENT

Runs two nodes from `primer init` in network namespaces on ext4, using the configurations in this directory. For each,
a sensor publishes five messages a second at QoS 1, and a display only listens. Both use paho's defaults and a
persistent session. Prints a row of the table in docs/guides/clusters.md. Fails if a device does not recover, or if
an acknowledged message is lost. Needs iproute2, e2fsprogs, curl, keepalived, haproxy and paho-mqtt 2.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from paho.mqtt import client as mqtt

HERE = Path(__file__).resolve().parent
ADDRESSES = {"haproxy": "10.0.0.1", "keepalived": "10.0.0.4"}
PASSWORD = "only for this measurement"


def run(*words, **options):
    return subprocess.run(words, check=True, text=True, stdout=subprocess.PIPE, timeout=90, **options).stdout


def wait_until(what, is_done, seconds=60):
    end = time.monotonic() + seconds
    while not is_done():
        if time.monotonic() > end:
            sys.exit(f"timed out waiting until {what}")
        time.sleep(0.2)


class Box:
    def __init__(self, cleanup, work, program, host, *init):
        self.name = f"primer-{os.getpid()}-{host}"
        self.port = f"port{host}"
        self.card = work / str(host)
        self.program = program
        self.inside = ["ip", "netns", "exec", self.name]
        self.card.mkdir()
        run("mkfs.ext4", "-q", f"{self.card}.img", "1G")
        run("mount", "-o", "loop,errors=remount-ro", f"{self.card}.img", self.card)
        run("ip", "netns", "add", self.name)
        cleanup.callback(self.remove)
        run(*f"ip link add {self.port} up master lan type veth peer name eth0 netns {self.name}".split())
        for line in [f"address add 10.0.0.{host}/24 dev eth0", "link set lo up", "link set eth0 up"]:
            run(*self.inside, "ip", *line.split())
        run(*self.inside, *"ip route add default via 10.0.0.1".split())
        self.primer("init", "--node", f"box{host}", *init)
        self.start()
        wait_until("the broker is ready", lambda: self.spawn(program, "health").wait() == 0)

    def primer(self, *words, **options):
        return run(*self.inside, self.program, *words, cwd=self.card, **options)

    def spawn(self, *words):
        return subprocess.Popen([*self.inside, *words], cwd=self.card, stdout=sys.stderr)

    def start(self):
        self.broker = self.spawn(self.program, "serve")

    def start_keepalived(self):
        pid_files = ["-p", f"{self.card}.pid", "-r", f"{self.card}-vrrp.pid"]
        self.spawn("keepalived", "-nlP", "-f", HERE / "keepalived.conf", *pid_files)

    def restart(self):
        self.broker.terminate()
        self.broker.wait(30)
        self.start()

    def pull_cable(self):
        run("ip", "link", "set", self.port, "down")

    def cut_power(self):
        self.pull_cable()
        for pid in run("ip", "netns", "pids", self.name).split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)

    def break_card(self):
        device = Path(run("findmnt", "-no", "SOURCE", self.card).strip()).name
        Path("/sys/fs/ext4", device, "trigger_fs_error").write_text("1")

    def remove(self):
        subprocess.run(["fsfreeze", "--unfreeze", self.card], stderr=subprocess.DEVNULL, check=False)
        self.cut_power()
        run("ip", "netns", "delete", self.name)
        run("umount", "--lazy", self.card)


EVENTS = {
    "restart": Box.restart,
    "drain": lambda box: box.primer("cluster", "drain"),
    "leave": lambda box: box.primer("cluster", "leave"),
    "kill": lambda box: box.broker.kill(),
    "freeze": lambda box: box.broker.send_signal(signal.SIGSTOP),
    "power": Box.cut_power,
    "cable": Box.pull_cable,
    "disk-fails": Box.break_card,
    "disk-hangs": lambda box: run("fsfreeze", "--freeze", box.card),
}


class Devices:
    """The sensor and the display behind one recipe."""

    def __init__(self, recipe):
        self.topic = f"plant/{recipe}"
        self.sent = 0
        # Times by the number of the message. paho numbers its publishes from 1 on as well.
        self.acknowledged = {}
        self.received = {}
        self.is_subscribed = False
        self.sensor = self.connect(recipe, "sensor")
        self.sensor.on_publish = lambda _client, _data, mid, *_: self.acknowledged.setdefault(mid, time.monotonic())
        self.display = self.connect(recipe, "display")
        self.display.on_message = lambda _client, _data, new: self.received.setdefault(int(new.payload), time.monotonic())
        self.display.on_subscribe = lambda *_: setattr(self, "is_subscribed", True)
        self.display.subscribe(self.topic, qos=1)
        wait_until("the display has subscribed", lambda: self.is_subscribed)

    @staticmethod
    def connect(recipe, role):
        client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, f"{role}-{recipe}", clean_session=False)
        client.username_pw_set("plant", PASSWORD)
        client.connect_async(ADDRESSES[recipe])
        client.loop_start()
        wait_until(f"a device has connected through {recipe}", client.is_connected)
        return client

    def publish(self):
        self.sent += 1
        self.sensor.publish(self.topic, self.sent, qos=1)

    def has_caught_up(self):
        return max(self.acknowledged, default=0) >= self.sent - 2 and max(self.received, default=0) >= self.sent - 2

    def lost(self):
        return len(set(self.acknowledged) - set(self.received))


def longest_gap(times):
    ordered = sorted(times.values())
    return max(later - earlier for earlier, later in zip(ordered, ordered[1:]))


def publish_for(seconds, all_devices):
    """Publishes for so long, and then until all devices are served."""
    end = time.monotonic() + seconds

    def step():
        for devices in all_devices:
            devices.publish()
        return time.monotonic() > end and all(devices.has_caught_up() for devices in all_devices)

    wait_until("all devices are served", step, 150)


def measure(cleanup, program, event):
    work = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
    os.environ["XDG_CONFIG_HOME"] = str(work)  # `primer init` saves a context
    for line in ["link add lan up address 02:00:00:00:00:01 type bridge", "address add 10.0.0.1/24 dev lan", "link set lo up"]:
        run("ip", *line.split())
    first = Box(cleanup, work, program, 5)
    first.primer("user", "create", "plant", "--permissions", "device", input=PASSWORD)
    second = Box(cleanup, work, program, 6, "--join", json.loads(first.primer("cluster", "invite", "--json"))["join"])
    # All devices begin at the first box.
    second.primer("cluster", "drain")
    first.start_keepalived()
    cleanup.callback(subprocess.Popen(["haproxy", "-f", HERE / "haproxy.cfg"], stdout=sys.stderr).kill)
    all_devices = [Devices(recipe) for recipe in ADDRESSES]
    second.primer("cluster", "resume")
    second.start_keepalived()
    publish_for(5, all_devices)
    # Between two messages. A display with a PUBACK on its way would notice the loss of its box by luck.
    time.sleep(0.1)
    happening = cleanup.enter_context(ThreadPoolExecutor()).submit(EVENTS[event], first)
    publish_for(15, all_devices)
    happening.result()
    time.sleep(2)
    gaps = [longest_gap(times) for devices in all_devices for times in (devices.acknowledged, devices.received)]
    lost = sum(devices.lost() for devices in all_devices)
    print("|", event, *(f"| {gap:.1f} s" for gap in gaps), "|", lost, "|")
    return lost


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[2] not in EVENTS:
        sys.exit(f"{__doc__}\nEVENT is one of: {', '.join(EVENTS)}")
    with contextlib.ExitStack() as stack:
        sys.exit(1 if measure(stack, Path(sys.argv[1]).resolve(), sys.argv[2]) else 0)
