"""Renders results as charts, and fills in the marked sections of docs/performance.md and the README."""

import re
import textwrap
from operator import itemgetter

from figures import chart, compare, grouped, has_failed, markdown, number, scaling_table, table
from measure import NODE_RED, PRIMER_PAIR
from programs import MOSQUITTO_WITH_SQLITE, NATS_WITH_FSYNC

FAULTS = ("lost", "doubled", "reordered", "refused", "unacknowledged", "unsent")
MARKED = re.compile(r"(<!-- measured: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
RATE = itemgetter("rate")
CPU = itemgetter("cpu_seconds_per_million")
RECEIVED_RATE = itemgetter("received_per_second")


def acknowledged_rate(run):
    return run["acknowledged"] / run["seconds"]


def broker_cpu(run):
    """Returns CPU seconds per million messages, which is also microseconds per message."""
    return run["broker"]["cpu_seconds_per_million"]


def broker_megabytes(run):
    return run["broker"]["memory_bytes"] / 1e6


def megabytes(field):
    return lambda run: run[field] / 1e6


def rate_and_cost(runs, rate, cpu):
    """Returns the rate comparisons and the CPU comparisons, with one of each per row."""
    rows = grouped(runs, "row").items()
    rates = [compare(own, row, rate, more_is_better=True) for row, own in rows]
    return rates, [compare(own, row, cpu) for row, own in rows]


def latencies(runs):
    def percentile(name):
        return lambda run: run["latency"][f"{name}_ms"]

    return [
        comparison
        for row, own in grouped(runs, "row").items()
        for comparison in (
            compare(own, f"{row}, p50", percentile("p50"), "ms"),
            compare(own, f"{row}, p99", percentile("p99"), "ms"),
            compare(own, f"{row}, CPU per message", broker_cpu, "µs"),
        )
    ]


def rule(runs, *names):
    runs = [run for run in runs if run["name"] in names]
    busy = [run for run in runs if run["row"] == "full speed"]
    return [
        compare(busy, "full speed, messages per second", RECEIVED_RATE, more_is_better=True),
        compare(busy, "full speed, CPU per message", broker_cpu, "µs"),
        *latencies([run for run in runs if run["row"] != "full speed"]),
    ]


def site(runs):
    rows = grouped(runs, "row")
    idle, pairs, offline, connected = rows["idle"], rows["pairs"], rows["offline session"], rows["connections"]
    clients = max(run.get("subscribers", 0) for run in connected)
    return [
        compare(pairs, "pairs, QoS 1, messages per second", RECEIVED_RATE),
        compare(pairs, "pairs, QoS 1, CPU per message", broker_cpu, "µs"),
        compare(offline, "offline session, messages per second", acknowledged_rate),
        compare(connected, "logins per second", itemgetter("connects_per_second")),
        compare(idle, "idle memory, resident", megabytes("resident_bytes"), "MB"),
        compare(idle, "idle memory, excluding mapped files", megabytes("anonymous_bytes"), "MB"),
        compare(pairs, "memory under load from pairs", broker_megabytes, "MB"),
        compare(connected, f"memory with {clients:,} clients", broker_megabytes, "MB"),
    ]


def replicated(runs):
    return [
        compare(runs, "messages per second", acknowledged_rate, more_is_better=True),
        compare(runs, "CPU per message, all nodes", broker_cpu, "µs"),
    ]


def footprint(idle, connected):
    clients = connected[0]["row"]
    return [
        compare(idle, "binary size", megabytes("program_bytes"), "MB"),
        compare(idle, "idle memory, resident", megabytes("resident_bytes"), "MB"),
        compare(idle, "idle memory, excluding mapped files", megabytes("anonymous_bytes"), "MB"),
        compare(connected, f"memory with {clients}", broker_megabytes, "MB"),
        compare(connected, "memory per client", lambda run: run["broker"]["memory_bytes_per_connection"] / 1e3, "kB"),
        compare(connected, "connections per second", itemgetter("connects_per_second"), more_is_better=True),
    ]


def durability(sustained, killed):
    # A broker that lost everything restarts with an empty store, so its recovery time is not comparable.
    with_backlog = [run for run in killed if run["lost"] < run["acknowledged"]]
    return [
        *(
            compare(own, f"messages per second, {row}", acknowledged_rate, more_is_better=True)
            for row, own in grouped(sustained, "row").items()
        ),
        compare(killed, "acknowledged messages lost per kill", lambda run: round(run["lost"] / run["kills"])),
        compare(with_backlog, "recovery time", lambda run: run["seconds_to_serve"] * 1e3, "ms"),
    ]


def backlog(runs):
    return [
        compare(runs, "messages stored per second", itemgetter("filled_per_second"), more_is_better=True),
        compare(runs, "peak memory, excluding mapped files", megabytes("memory_bytes"), "MB"),
        compare(runs, "bytes on disk per payload byte", itemgetter("disk_per_payload_byte")),
        compare(runs, "recovery time", lambda run: run["start_seconds"] * 1e3, "ms"),
    ]


def wear(runs):
    rows = grouped([run for run in runs if run["name"] != "floor"], "row")
    return [compare(own, row, kib_per_message, "KiB") for row, own in rows.items()]


def kib_per_message(run):
    return run["written_bytes"] / 1024 / max(run["messages"], 1)


def comparisons(runs):
    """Returns (title, comparisons) for each table that compares Primer with other brokers, keyed by marker name."""
    rates, costs = rate_and_cost(runs["throughput"], RECEIVED_RATE, broker_cpu)
    bridge_rates, bridge_costs = rate_and_cost(runs["bridge"], RATE, CPU)
    return {
        "throughput": ("Messages per second", rates),
        "cpu": ("CPU seconds per million messages", costs),
        "latency": ("Steady traffic", latencies(runs["latency"])),
        "footprint": ("Footprint", footprint(runs["footprint"], runs["connections"])),
        "durable": ("With persistence", durability(runs["durable"], runs["crash"])),
        "replicated": ("Primer on 2 nodes, NATS on 3", replicated(runs["replicated"])),
        "backlog": (f"Backlog of {runs['backlog'][0]['row']}", backlog(runs["backlog"])),
        "rule": ("Rule", rule(runs["rule"], "Primer", NODE_RED)),
        "bridge": ("Bridge, messages per second", bridge_rates),
        "bridge_cpu": ("Bridge, CPU seconds per million messages", bridge_costs),
        "wear": ("Data written per message", wear(runs["wear"])),
    }


def losses(tables):
    rows = []
    for title, own in tables.values():
        for one in own:
            if peer := one.best_peer():
                rows.append([f"{title}: {one.label}", one.text("Primer"), f"{peer}: {one.text_with_ratio(peer)}"])
    total = sum(len(own) for _, own in tables.values())
    summary = f"Another broker outperformed Primer in {len(rows)} of the {total} rows on this page."
    return f"{summary}\n\n{markdown(['', 'Primer', 'Best result'], rows, '---')}" if rows else summary


def faults(runs):
    rows = []
    for section, section_runs in runs.items():
        for row, row_runs in grouped(section_runs, "row").items():
            for name, own in grouped(row_runs, "name").items():
                if found := faults_of(own):
                    rows.append([name, f"{section}: {row}", "; ".join(found)])
    has_faults = any(name.startswith("Primer") for name, *_ in rows)
    summary = "**Primer had faults in this run.**" if has_faults else "Primer had no faults in this run."
    if not rows:
        return "No broker had any faults in this run."
    return f"{summary}\n\n{markdown(['Broker', 'Workload', 'Total across runs'], rows, '---')}"


def faults_of(runs):
    sums = {fault: sum(run.get(fault, 0) for run in runs) for fault in FAULTS}
    errors = []
    for run in runs:
        errors += [run.get("failure"), *run.get("failures", []), *(error for error, _ in run.get("errors", []))]
    distinct = dict.fromkeys(" ".join(error.split()) for error in errors if error)
    return [f"{count:,} {fault}" for fault, count in sums.items() if count] + [f"failed: `{error}`" for error in distinct]


def cluster(runs):
    figures = {
        "memory for sessions, MB": megabytes("session_memory_bytes"),
        "disk for messages, MB": megabytes("queue_disk_bytes"),
        "network for messages, MB": megabytes("queue_network_bytes"),
        "CPU seconds for messages": itemgetter("queue_cpu_seconds"),
    }
    return scaling_table(runs[0]["row"], [compare(runs, label, figure) for label, figure in figures.items()])


def nagle(runs):
    """Lists the workloads in which mosquitto did better with Nagle's algorithm."""
    workloads = dict.fromkeys(
        f"{section}: {run['row']}" for section, own in runs.items() for run in own if run.get("nodelay") == "false"
    )
    if not workloads:
        return "In this run, mosquitto did better with `set_tcp_nodelay true` in every workload."
    intro = "In this run, mosquitto used `set_tcp_nodelay false` for these workloads, and `true` for all others:"
    return "\n".join([intro, "", *(f"- {workload}" for workload in workloads)])


def lost_of_acknowledged(run):
    return "failed" if has_failed(run) else f"{run['lost']:,} of {run['acknowledged']:,}"


def readme_table(runs, tables, versions):
    def cells(marker, label):
        [comparison] = [one for one in tables[marker][1] if one.label == label]
        return {name: comparison.text(name) for name in comparison.values}

    def most_durable(values):
        modes = {"mosquitto": MOSQUITTO_WITH_SQLITE, "NATS": NATS_WITH_FSYNC}
        return {**values, **{name: values.get(mode, "skipped") for name, mode in modes.items()}}

    def durable_rates(values):
        rates = most_durable(values)
        return {**rates, "NATS": f"{rates['NATS']} ({values['NATS']} without fsync)"}

    def facts(*values):
        return dict(zip(("Primer", "mosquitto", "FlashMQ", "NATS"), values, strict=True))

    in_memory = cells("throughput", "pairs, QoS 1")
    on_disk = durable_rates(cells("durable", "messages per second, 1,000 in flight"))
    in_cluster = durable_rates(cells("replicated", "messages per second"))
    lost = most_durable({run["name"]: lost_of_acknowledged(run) for run in runs["crash"]})
    ruled = cells("rule", "full speed, messages per second")
    with_node_red = f"{ruled[NODE_RED]} with Node-RED"
    rows = {
        "MQTT 5.0": facts("yes", "yes", "yes", "no"),
        "Cluster that survives a node failure": facts("from 2 nodes", "no", "no", "from 3 nodes"),
        "QoS 1 messages a second, in memory": {**in_memory, "NATS": f"{in_memory['NATS']}, always on disk"},
        "QoS 1 messages a second, with persistence": {**on_disk, "FlashMQ": "saves every 5 minutes"},
        "QoS 1 messages a second, replicated": {**in_cluster, "mosquitto": "no cluster", "FlashMQ": "no cluster"},
        "Acknowledged messages lost to `kill -9`": lost,
        "QoS 1 messages a second through a script": facts(ruled["Primer"], with_node_red, "plugins, no scripts", "no scripts"),
        "Size of the program": cells("footprint", "binary size"),
        "Memory when idle, resident": cells("footprint", "idle memory, resident"),
        "Years in production": facts("none", "many", "several", "many"),
    }
    names = list(in_memory)
    head = [name if name == "Primer" else f"{name} {versions[name].rpartition('.')[0]}" for name in names]
    return markdown(["", *head], [[label, *(values[name] for name in names)] for label, values in rows.items()], "---")


def paragraph(text):
    return textwrap.fill(text, 120, break_on_hyphens=False)


def parts(results, runs, tables):
    """Returns the text for each marker."""
    setup = results["throughput"]["setup"]
    dates = " and ".join(sorted({result["date"] for result in results.values()}))
    warning = "**These figures are from a smoke run and are not meaningful.** " if setup["smoke"] else ""
    measured = f"{warning}Measured on {dates}, on one machine with {setup['machine']}."
    versions = ", ".join(f"{name} {version}" for name, version in setup["versions"].items())
    skipped = f" Skipped: {'; '.join(setup['skipped'])}." if setup["skipped"] else ""
    fsync_ms = number(runs["durable"][0]["fsync_seconds"] * 1e3, digits=2)
    [floor] = [run for run in runs["wear"] if run["name"] == "floor"]
    settings = "\n".join(f"# {name}\n{text}" for name, text in setup["settings"].items())
    return {
        **{marker: table(title, own) for marker, (title, own) in tables.items()},
        "setup": paragraph(f"{measured} An fsync takes {fsync_ms} ms. Versions: {versions}.{skipped}"),
        "losses": losses(tables),
        "faults": faults(runs),
        "site": table("Site with TLS, logins and permissions", site(runs["site"])),
        "path": scaling_table("Device to worker", rule(runs["rule"], "Primer", PRIMER_PAIR)),
        "nagle": nagle(runs),
        "cluster": cluster(runs["cluster"]),
        "floor": paragraph(
            f"Each run lasts {floor['seconds']:.0f} s. For comparison, a program that only appends each message to a file "
            f"and calls fsync wrote {number(kib_per_message(floor))} KiB per message."
        ),
        "settings": f"```text\n{settings}```",
        "readme": f"{readme_table(runs, tables, setup['versions'])}\n\n{paragraph(measured)}",
    }


def write(results, source, output):
    """Reads the pages from `source`, fills in the new results, and writes the pages and charts to `output`."""
    runs = {section: result["runs"] for section, result in results.items()}
    tables = comparisons(runs)
    blocks = parts(results, runs, tables)
    files = {}
    for page in ("README.md", "docs/performance.md"):
        # Pop each entry as it is used, so that any left over reveal a missing marker.
        files[page] = MARKED.sub(lambda found: f"{found[1]}\n{blocks.pop(found[2])}\n\n{found[3]}", (source / page).read_text())
    if blocks:
        raise ValueError(f"markers not found in the pages: {', '.join(blocks)}")
    for marker in ("throughput", "latency", "footprint", "durable"):
        files[f"docs/images/performance-{marker}.svg"] = chart(*tables[marker])
    (output / "docs/images").mkdir(parents=True, exist_ok=True)
    for path, text in files.items():
        (output / path).write_text(text)
