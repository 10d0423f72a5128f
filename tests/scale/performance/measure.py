"""The benchmark sections. Each yields runs, which are benchmark reports tagged with a `row` and a broker `name`."""

import json
import math
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, replace
from functools import partial
from operator import itemgetter
from pathlib import Path

from deployments import Deployment, nats_cluster, node_red_rule, primer_cluster, primer_rule, primer_site
from figures import has_failed
from programs import (
    MOSQUITTO,
    MOSQUITTO_BRIDGE,
    MOSQUITTO_WITH_SQLITE,
    NATS,
    NATS_CLUSTER,
    NODELAY,
    Programs,
    binary_of,
    configured,
)

SCALE = Path(__file__).resolve().parents[1]
LOAD_SECONDS_MAX = 60

OFFLINE_SESSION = "away -c 10 --window 100 -q 1 -s 200"
PRIMER_PAIR = "Primer on 2 nodes"
NODE_RED = "mosquitto with Node-RED"


@dataclass
class Sizes:
    repeats: int
    warm_up_seconds: float
    seconds: float
    wear_seconds: float
    nodes: str
    # All message, filter and client counts are divided by this.
    divisor: int


FULL = Sizes(repeats=3, warm_up_seconds=0.5, seconds=3, wear_seconds=10, nodes="1,2,3", divisor=1)
SMOKE = Sizes(repeats=1, warm_up_seconds=0, seconds=0.2, wear_seconds=1, nodes="1,2", divisor=50)


@dataclass
class Bench:
    """Runs primer-bench."""

    programs: Programs
    sizes: Sizes

    def scaled(self, count):
        return max(count // self.sizes.divisor, 2)

    def report(self, words, *more, timeout=None):
        """Returns a command's JSON report. Ignores the exit code, which is 1 whenever the report contains faults."""
        command = [self.programs.bench, *words.split(), *more, "--json", "--quiet"]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False)
        if not ended.stdout:
            raise RuntimeError(ended.stderr.strip())
        return json.loads(ended.stdout)

    def repeat(self, row, brokers, measure, score):
        """Measures each broker several times. The brokers take turns, so a temporary slowdown affects them all.

        In the first round, mosquitto runs with and without Nagle's algorithm, and keeps the higher-scoring setting.
        """
        candidates = {name: nagle_variants(deployment) for name, deployment in brokers.items()}
        for _ in range(self.sizes.repeats):
            for name, variants in candidates.items():
                runs = {nodelay: measure(deployment) for nodelay, deployment in variants.items()}
                best = max(runs, key=lambda nodelay: -math.inf if has_failed(runs[nodelay]) else score(runs[nodelay]))
                candidates[name] = {best: variants[best]}
                yield {**runs[best], "row": row, "name": name, "nodelay": best}

    def measure(self, words, deployment):
        """Runs one workload against a fresh deployment."""
        with deployment.start(deployment.command) as target:
            try:
                report = self.report(words, *target.arguments(), timeout=LOAD_SECONDS_MAX)
            except RuntimeError as error:
                return {"failure": str(error)}
            except subprocess.TimeoutExpired:
                return {"failure": f"the run took more than {LOAD_SECONDS_MAX} s"}
        if report["rate"] and not report["latency"]:
            return {**report, "failure": "no messages arrived"}
        # A smoke run is so short that a working broker may not complete any message.
        if self.sizes != SMOKE and report["publishers"] and not report["received"] + report["acknowledged"]:
            return {**report, "failure": "no messages completed during the measurement"}
        return report

    def load(self, row, words, brokers, score=itemgetter("received_per_second")):
        return self.repeat(row, brokers, partial(self.measure, words), score)

    def timed_load(self, row, words, brokers, **options):
        timing = f"--warm-up {self.sizes.warm_up_seconds} -d {self.sizes.seconds}"
        return self.load(row, f"{words} {timing}", brokers, **options)

    def steady_load(self, words, rate, brokers):
        """Sends single messages at a fixed rate."""
        row = f"{rate:,} per second"
        return self.timed_load(row, f"{words} --rate {rate}", brokers, score=lambda run: -run["latency"]["p50_ms"])


def with_nodelay(deployment, nodelay="true"):
    return replace(deployment, command=deployment.command.replace(NODELAY, nodelay))


def nagle_variants(deployment):
    if NODELAY not in deployment.command:
        return {None: deployment}
    return {nodelay: with_nodelay(deployment, nodelay) for nodelay in ("true", "false")}


def without(brokers, excluded):
    return {name: deployment for name, deployment in brokers.items() if name != excluded}


def run_script(name, *arguments):
    """Runs a script in tests/scale and returns its output, parsed as JSON lines."""
    printed = subprocess.check_output([sys.executable, SCALE / name, *map(str, arguments)], text=True)
    return [json.loads(line) for line in printed.splitlines()]


def throughput(bench):
    brokers = bench.programs.in_memory()
    with_qos_2 = brokers if bench.programs.has_current_nats else without(brokers, "NATS")
    # With more clients, a slow broker would need most of the run just for the messages in flight, which would
    # understate its rate.
    pairs = bench.scaled(20)
    publishers = bench.scaled(50)
    small_windows = f"-c {publishers} -q 1 -s 64 --window 40 --undelivered 80"
    subscribers = bench.scaled(100)
    many = bench.scaled(30_000)
    # FlashMQ cannot hold a much longer backlog.
    backlog_length = bench.scaled(60_000)
    yield from bench.timed_load("pairs, QoS 0", f"p2p -c {pairs} -q 0", brokers)
    yield from bench.timed_load("pairs, QoS 1", f"p2p -c {pairs} -q 1", brokers)
    yield from bench.timed_load("pairs, QoS 2", f"p2p -c {pairs} -q 2", with_qos_2)
    yield from bench.timed_load("pairs, 4 KiB, QoS 0", f"p2p -c {pairs} -s 4096", brokers)
    yield from bench.timed_load(f"pairs, {many:,} wildcard filters, QoS 0", f"wildcard -c {pairs} -n {many}", brokers)
    yield from bench.timed_load(f"{publishers} to 1, QoS 1", f"fan-in {small_windows}", brokers)
    share_group = f"{publishers} to a share group of 4, QoS 1"
    yield from bench.timed_load(share_group, f"shared {small_windows}", without(brokers, "NATS"))
    yield from bench.timed_load(f"1 to {subscribers}, QoS 0", f"fan-out -c {subscribers}", brokers)
    yield from bench.load(f"{many:,} retained messages, QoS 0", f"retained -n {many}", brokers)
    yield from bench.load(f"session backlog of {backlog_length:,}, QoS 1", f"backlog -n {backlog_length}", brokers)


def latency(bench):
    for rate in (bench.scaled(1_000), bench.scaled(20_000)):
        yield from bench.steady_load(f"p2p -c {bench.scaled(100)} -q 1", rate, bench.programs.in_memory())


def connections(bench):
    clients, brokers = bench.scaled(10_000), bench.programs.in_memory()
    words = f"conn -c {clients} -d 0.5"
    yield from bench.load(f"{clients:,} clients", words, brokers, score=itemgetter("connects_per_second"))


def idle_memory(bench, deployment):
    with deployment.start(deployment.command) as target:
        time.sleep(bench.sizes.seconds)
        status = Path(f"/proc/{target.pids[0]}/status").read_text()
    kib = {field: int(value) for field, value in re.findall(r"(\w+):\s+(\d+) kB", status)}
    return {"resident_bytes": kib["VmRSS"] * 1024, "anonymous_bytes": kib["RssAnon"] * 1024}


def footprint(bench):
    for name, program in bench.programs.brokers().items():
        memory = idle_memory(bench, with_nodelay(bench.programs.in_memory()[name]))
        with tempfile.NamedTemporaryFile() as stripped:
            subprocess.run(["strip", "-o", stripped.name, binary_of(program)], check=True)
            program_bytes = os.path.getsize(stripped.name)
        yield {"row": "idle", "name": name, "program_bytes": program_bytes, **memory}


def site(bench):
    # With 500 clients, some logins wait for longer than the connect timeout, and `primer-bench` does not retry.
    deployment, clients = primer_site(bench.programs), bench.scaled(100)
    brokers = {"Primer": deployment}
    yield {"row": "idle", "name": "Primer", **idle_memory(bench, deployment)}
    yield from bench.timed_load("pairs", f"p2p -c {bench.scaled(20)} -q 1", brokers)
    yield from bench.timed_load("offline session", OFFLINE_SESSION, brokers)
    yield from bench.load("connections", f"conn -c {clients} -d 0.5", brokers)


def fsync_seconds():
    """Returns the median time to write and sync one page."""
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
    # FlashMQ queues at most 65,535 messages for a session, so it would drop most messages in a sustained run.
    brokers = without(bench.programs.durable(), "FlashMQ")
    rows = {"1,000 in flight": OFFLINE_SESSION, "one in flight": "away -c 1 --window 1 -q 1 -s 200"}
    for row, words in rows.items():
        for run in bench.timed_load(row, words, brokers, score=itemgetter("acknowledged")):
            yield {**run, "fsync_seconds": fsync}


def crash(bench):
    messages, rounds = bench.scaled(10_000), bench.sizes.repeats
    for name, deployment in bench.programs.durable().items():
        command = with_nodelay(deployment).command
        report = bench.report(f"crash -n {messages} --rounds {rounds}", "--broker", f"broker={command}")
        yield {**report["brokers"][0], "row": "kill -9", "name": name, "kills": rounds}


def replicated(bench):
    programs = bench.programs
    nats = {name: nats_cluster(programs, command) for name, command in programs.nats_modes(NATS + NATS_CLUSTER).items()}
    brokers = {"Primer": primer_cluster(programs), **nats}
    yield from bench.timed_load("offline session", f"{OFFLINE_SESSION} --patience 15", brokers)


def backlog(bench):
    millions = bench.scaled(2_000_000) / 1e6
    for run in run_script("backlog.py", bench.programs.primer, bench.programs.nats, millions, "queue,jetstream"):
        yield {**run, "row": f"{run['messages']:,} messages", "name": "Primer" if run["kind"] == "queue" else "NATS JetStream"}


def rule(bench):
    programs = bench.programs
    brokers = {
        "Primer": primer_rule(programs, 1),
        PRIMER_PAIR: primer_rule(programs, 2),
        NODE_RED: node_red_rule(programs),
    }
    yield from bench.timed_load("full speed", f"fan-in -c {bench.scaled(10)}", brokers)
    yield from bench.steady_load(f"fan-in -c {bench.scaled(50)}", 200, brokers)


def bridge(bench):
    queued = bench.scaled(100_000)
    rows = {"live": "in memory", "durable": "with a data directory", "drain": f"backlog of {queued:,} after a restart"}
    primer = Deployment("primer")
    mosquitto = Deployment("mosquitto=" + configured(bench.programs.mosquitto, MOSQUITTO + MOSQUITTO_BRIDGE))

    def measure(row, deployment):
        # The counts differ so that both brokers run for several seconds. primer-bench accepts at most a million.
        messages = bench.scaled(1_000_000 if deployment == primer else 200_000)
        words = f"bridge --row {row} -n {messages} --backlog {queued}"
        return bench.report(words, "--broker", deployment.command)["rows"][0]["brokers"][0]

    brokers = {"Primer": primer, "mosquitto": mosquitto}
    for row, title in rows.items():
        yield from bench.repeat(title, brokers, partial(measure, row), itemgetter("rate"))


def cluster(bench):
    sessions, messages = bench.scaled(6_000), bench.scaled(18_000)
    for run in bench.report(f"cluster --nodes {bench.sizes.nodes} --sessions {sessions} -n {messages}")["clusters"]:
        name = "1 node" if run["nodes"] == 1 else f"{run['nodes']} nodes"
        yield {**run, "row": f"{sessions:,} sessions, {messages:,} messages", "name": name}


def wear(bench):
    brokers = ["--broker", "primer"]
    if mosquitto := bench.programs.durable().get(MOSQUITTO_WITH_SQLITE):
        brokers += ["--broker", f"mosquitto={with_nodelay(mosquitto).command}"]
    names = {"primer": "Primer", "mosquitto": MOSQUITTO_WITH_SQLITE, "floor": "floor"}
    words = f"wear --row away,online -d {bench.sizes.wear_seconds}"
    for run in bench.report(words, tempfile.gettempdir(), *brokers)["rows"]:
        yield {**run, "row": run["title"], "name": names[run["program"]]}


SECTIONS = {
    section.__name__: section
    for section in (
        *(footprint, throughput, latency, connections, site),
        *(durable, crash, replicated, backlog, rule, bridge, cluster, wear),
    )
}
