"""The sections of a run. Each yields runs: the report of a benchmark, with its `row` and the `name` of the broker."""

import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from programs import MOSQUITTO_EACH_CHANGE, Programs, running

SCALE = Path(__file__).resolve().parents[1]
LOAD_SECONDS_MAX = 60


@dataclass
class Sizes:
    repeats: int
    warm_up_seconds: float
    seconds: float
    wear_seconds: float
    nodes: str
    # Divides all numbers of messages, filters and clients.
    divisor: int


FULL = Sizes(repeats=3, warm_up_seconds=0.5, seconds=1.5, wear_seconds=10, nodes="1,2,3", divisor=1)
SMOKE = Sizes(repeats=1, warm_up_seconds=0, seconds=0.2, wear_seconds=1, nodes="1,2", divisor=50)


@dataclass
class Bench:
    """Runs primer-bench."""

    programs: Programs
    sizes: Sizes

    def scaled(self, count):
        return max(count // self.sizes.divisor, 2)

    def report(self, words, *more, timeout=None):
        """Returns the report of a command. The exit code is 1 after faults, which are part of the report."""
        command = [self.programs.bench, *words.split(), *more, "--json", "--quiet"]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False)
        if not ended.stdout:
            raise RuntimeError(ended.stderr.strip())
        return json.loads(ended.stdout)

    def load(self, row, words, brokers):
        """Gives one load to a new process of each broker. The brokers take turns, so that a slow minute hits them all."""
        for _ in range(self.sizes.repeats):
            for name, command in brokers.items():
                with running(command) as (port, pid):
                    try:
                        report = self.report(f"{words} -p {port} --pid {pid}", timeout=LOAD_SECONDS_MAX)
                    except RuntimeError as error:
                        report = {"failure": str(error)}
                    except subprocess.TimeoutExpired:
                        report = {"failure": f"the run took more than {LOAD_SECONDS_MAX} s"}
                yield {**report, "row": row, "name": name}

    def timed_load(self, row, words, brokers):
        return self.load(row, f"{words} --warm-up {self.sizes.warm_up_seconds} -d {self.sizes.seconds}", brokers)


def run_script(name, *arguments):
    """Returns the lines of JSON that a script in tests/scale prints."""
    printed = subprocess.check_output([sys.executable, SCALE / name, *map(str, arguments)], text=True)
    return [json.loads(line) for line in printed.splitlines()]


def throughput(bench):
    brokers = bench.programs.in_memory()
    without_nats = {name: command for name, command in brokers.items() if name != "NATS"}
    # With more clients, the messages in flight would take a slow broker most of a run, and its rate would be too low.
    pairs = publishers = bench.scaled(20)
    subscribers = bench.scaled(100)
    many = bench.scaled(30_000)
    # FlashMQ cannot keep a much longer backlog.
    backlog_length = bench.scaled(60_000)
    yield from bench.timed_load("pairs, QoS 0", f"p2p -c {pairs} -q 0", brokers)
    yield from bench.timed_load("pairs, QoS 1", f"p2p -c {pairs} -q 1", brokers)
    yield from bench.timed_load("pairs, QoS 2", f"p2p -c {pairs} -q 2", without_nats)
    yield from bench.timed_load("pairs, 4 KiB, QoS 0", f"p2p -c {pairs} -s 4096", brokers)
    yield from bench.timed_load(f"pairs, {many:,} wildcard filters, QoS 0", f"wildcard -c {pairs} -n {many}", brokers)
    yield from bench.timed_load(f"{publishers} to 1, QoS 1", f"fan-in -c {publishers} -q 1", brokers)
    yield from bench.timed_load(f"{publishers} to a share group of 4, QoS 1", f"shared -c {publishers} -q 1", without_nats)
    yield from bench.timed_load(f"1 to {subscribers}, QoS 0", f"fan-out -c {subscribers}", brokers)
    yield from bench.load(f"{many:,} retained messages, QoS 0", f"retained -n {many}", brokers)
    yield from bench.load(f"session backlog of {backlog_length:,}, QoS 1", f"backlog -n {backlog_length}", brokers)


def latency(bench):
    for rate in (bench.scaled(1_000), bench.scaled(10_000)):
        words = f"p2p -c {bench.scaled(100)} -q 1 --rate {rate}"
        for run in bench.timed_load(f"{rate:,} per second", words, bench.programs.in_memory()):
            # A broker that has delivered nothing in time has no latency.
            yield run if run.get("latency") else {"failure": "no message has arrived", **run}


def connections(bench):
    clients = bench.scaled(10_000)
    yield from bench.load(f"{clients:,} clients", f"conn -c {clients} -d 0.5", bench.programs.in_memory())


def footprint(bench):
    for name, program in bench.programs.brokers().items():
        with running(bench.programs.in_memory()[name]) as (_, pid):
            time.sleep(bench.sizes.seconds)
            status = Path(f"/proc/{pid}/status").read_text()
        kib = {field: int(value) for field, value in re.findall(r"(\w+):\s+(\d+) kB", status)}
        with tempfile.NamedTemporaryFile() as stripped:
            subprocess.run(["strip", "-o", stripped.name, program], check=True)
            program_bytes = os.path.getsize(stripped.name)
        memory = {"resident_bytes": kib["VmRSS"] * 1024, "anonymous_bytes": kib["RssAnon"] * 1024}
        yield {"row": "idle", "name": name, "program_bytes": program_bytes, **memory}


def fsync_seconds():
    """Returns the median time in which the disk syncs one page."""
    times = []
    with tempfile.TemporaryFile() as file:
        for _ in range(200):
            began = time.monotonic()
            os.pwrite(file.fileno(), os.urandom(4096), 0)
            os.fdatasync(file.fileno())
            times.append(time.monotonic() - began)
    return statistics.median(times)


def durable(bench):
    fsync = fsync_seconds()
    for run in bench.timed_load("one in flight", "away -c 1 --window 1 -q 1 -s 200", bench.programs.durable()):
        yield {**run, "fsync_seconds": fsync}


def crash(bench):
    for name, command in bench.programs.durable().items():
        # Each save writes the whole backlog, so the full size would take this broker several minutes.
        is_slow = name == MOSQUITTO_EACH_CHANGE
        messages = bench.scaled(10_000 if is_slow else 50_000)
        rounds = 1 if is_slow else bench.sizes.repeats
        report = bench.report(f"crash -n {messages} --rounds {rounds}", "--broker", f"broker={command}")
        yield {**report["brokers"][0], "row": "kill -9", "name": name, "kills": rounds}


def backlog(bench):
    millions = bench.scaled(1_000_000) / 1e6
    for run in run_script("backlog.py", bench.programs.primer, bench.programs.nats, millions, "queue,jetstream"):
        yield {**run, "row": f"{run['messages']:,} messages", "name": "Primer" if run["kind"] == "queue" else "NATS JetStream"}


def rule(bench):
    programs, messages = bench.programs, bench.scaled(50_000)
    for _ in range(bench.sizes.repeats):
        for run in run_script("rules.py", programs.primer, programs.node, programs.node_red, messages):
            yield {**run, "row": f"{messages:,} messages", "name": run["broker"]}


def bridge(bench):
    messages = bench.scaled(100_000)
    rows = {"live": "in memory", "durable": "with a data directory", "drain": f"backlog of {messages:,} after a restart"}
    for _ in range(bench.sizes.repeats):
        for row in bench.report(f"bridge --row {','.join(rows)} -n {messages} --backlog {messages}")["rows"]:
            for run in row["brokers"]:
                yield {**run, "row": rows[row["row"]], "name": run["broker"].replace("primer", "Primer")}


def cluster(bench):
    sessions, messages = bench.scaled(6_000), bench.scaled(18_000)
    for run in bench.report(f"cluster --nodes {bench.sizes.nodes} --sessions {sessions} -n {messages}")["clusters"]:
        name = "1 node" if run["nodes"] == 1 else f"{run['nodes']} nodes"
        yield {**run, "row": f"{sessions:,} sessions, {messages:,} messages", "name": name}


def wear(bench):
    names = {"primer": "Primer", "mosquitto": MOSQUITTO_EACH_CHANGE, "floor": "floor"}
    for run in bench.report(f"wear --row away,online -d {bench.sizes.wear_seconds}", tempfile.gettempdir())["rows"]:
        yield {**run, "row": run["title"], "name": names[run["program"]]}


SECTIONS = {
    section.__name__: section
    for section in (footprint, throughput, latency, connections, durable, crash, backlog, rule, bridge, cluster, wear)
}
